"""A Flask app that a factory makes."""

from flask import Flask


def create_app():
    app = Flask(__name__)

    @app.get("/share/<int:people>")
    def share(people):
        return {"each": 12 / people}

    return app
