"""An app with log-ins and SQLModel, and the requests of two users. It follows sessions, so it needs its own process."""

import sys
from typing import Annotated

from fastapi import Depends, FastAPI, HTTPException
from fastapi.security import OAuth2PasswordBearer
from fastapi.testclient import TestClient
from sqlmodel import Field, Relationship, Session, SQLModel, create_engine, select

from crdtcache import Node
from crdtcache.contrib.fastapi import lifespan
from crdtcache.contrib.responses import cached_response
from crdtcache.contrib.sqlalchemy import follow_sessions


class Note(SQLModel, table=True):
    text: str = Field(primary_key=True)
    owner: str = Field(foreign_key="user.name")


class User(SQLModel, table=True):
    name: str = Field(primary_key=True)
    token: str
    notes: list[Note] = Relationship()


follow_sessions()
cache = Node(listen=None, control=False)
app = FastAPI(lifespan=lifespan(cache))
engine = create_engine(f"sqlite:///{sys.argv[1]}/notes.db")


def open_session():
    with Session(engine) as session:
        yield session


Database = Annotated[Session, Depends(open_session)]


def current_user(session: Database, token: Annotated[str, Depends(OAuth2PasswordBearer("login"))]):
    if (user := session.exec(select(User).where(User.token == token)).first()) is None:
        raise HTTPException(401)
    return user


CurrentUser = Annotated[User, Depends(current_user)]


@app.get("/notes")
@cached_response(cache, ttl="1h", tags=["notes:{user.name}"], vary=[])
def notes(session: Database, user: CurrentUser) -> list[Note]:
    return user.notes


@app.get("/preview")
@cached_response(cache, ttl="1h")
def preview(session: Database) -> list[Note]:
    session.add(Note(text="draft", owner="ada"))
    return session.exec(select(Note).where(Note.text == "draft")).all()


class Drafts:
    def __init__(self, session: Database):
        self.session = session


@app.get("/drafts")
@cached_response(cache, ttl="1h", ignore=["service"])
def drafts(service: Annotated[Drafts, Depends()]) -> list[Note]:
    return preview.__wrapped__(service.session)


@app.post("/notes")
def write(session: Database, user: CurrentUser, text: str):
    session.add(Note(text=text, owner=user.name))
    session.commit()
    cache.invalidate_tags(f"notes:{user.name}")


@app.post("/logout")
def log_out(session: Database, user: CurrentUser):
    user.token = "revoked"
    session.commit()


def shown(answer):
    return [note["text"] for note in answer.json()], answer.headers["cache-status"].endswith("hit")


SQLModel.metadata.create_all(engine)
with Session(engine) as setup:
    setup.add_all([User(name=name, token=name, notes=[Note(text=f"of {name}")]) for name in ("ada", "bob")])
    setup.commit()
ada = {"Authorization": "Bearer ada"}
bob = {"Authorization": "Bearer bob"}
with TestClient(app) as web:
    for is_hit in False, True:
        assert shown(web.get("/notes", headers=ada)) == (["of ada"], is_hit)
        assert shown(web.get("/notes", headers=bob)) == (["of bob"], is_hit)
        assert shown(web.get("/preview")) == shown(web.get("/drafts")) == (["draft"], False)
    web.post("/notes?text=second", headers=ada)
    assert shown(web.get("/notes", headers=ada)) == (["of ada", "second"], False)
    assert shown(web.get("/notes", headers=bob)) == (["of bob"], True)
    web.post("/logout", headers=bob)
    assert web.get("/notes", headers=bob).status_code == 401
