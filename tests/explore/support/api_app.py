"""A FastAPI application on Redis, with logins and generated ids. Liking a note loses a concurrent update."""

import secrets
from pathlib import Path
from typing import Annotated, Any

import redis
from fastapi import Depends, FastAPI, HTTPException
from fastapi.security import HTTPAuthorizationCredentials, HTTPBearer

app = FastAPI()
app.state.is_locked = False
database: Any = redis.Redis(decode_responses=True)


def session(login: Annotated[HTTPAuthorizationCredentials, Depends(HTTPBearer())]) -> str:
    if app.state.is_locked or not database.exists(f"session:{login.credentials}"):
        raise HTTPException(401)
    return f"session:{login.credentials}"


@app.post("/login")
def log_in(password: str) -> dict[str, str]:
    if password != "example":
        raise HTTPException(400)
    token = f"1{secrets.token_hex(12)}"
    database.set(f"session:{token}", 1)
    return {"access_token": token}


@app.post("/leave")
def leave(key: Annotated[str, Depends(session)]) -> None:
    database.delete(key)


@app.post("/lock", dependencies=[Depends(session)])
def lock() -> None:
    """Refuse everyone until the next start."""
    app.state.is_locked = True


@app.get("/me", dependencies=[Depends(session)])
def me() -> str:
    return "admin"


@app.post("/notes", dependencies=[Depends(session)], status_code=201)
def create_note() -> dict[str, int]:
    database.set("note:7", 0)
    Path("settings.txt").write_text("changed")
    return {"id": 7}


@app.post("/notes/{id}/likes", dependencies=[Depends(session)])
def like(id: int) -> None:
    if (likes := database.get(f"note:{id}")) is None:
        raise HTTPException(404)
    database.set(f"note:{id}", int(likes) + 1)
