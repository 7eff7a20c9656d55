"""Flask with SQLAlchemy and Flask-Caching."""
