"""A page that refuses an edit of an old version. Run: uvicorn with_fastapi:app"""

from typing import Annotated

from fastapi import Body, FastAPI, Header, HTTPException, Response
from fastapi.responses import JSONResponse
from sqlalchemy import create_engine

from quorate import optimistic

app = FastAPI()
engine = create_engine("sqlite:///pages.db")
with engine.begin() as connection:
    connection.exec_driver_sql("create table if not exists pages (id integer primary key, text text, version bigint)")
    connection.exec_driver_sql("insert or ignore into pages values (1, 'Welcome', 1)")

app.add_exception_handler(optimistic.MissingValueError, lambda *_: Response(status_code=404))
app.add_exception_handler(optimistic.VersionMismatchError, lambda *_: Response(status_code=412))


def respond(page):
    return JSONResponse({"text": page.value["text"]}, headers={"ETag": f'"{page.version}"'})


@app.get("/pages/{number}")
def show(number: int):
    return respond(optimistic.read(optimistic.Row(engine, "pages", {"id": number})))


@app.put("/pages/{number}")
def edit(number: int, text: Annotated[str, Body(embed=True)], if_match: Annotated[str | None, Header()] = None):
    if if_match is None:
        raise HTTPException(428, "Send the page's ETag in If-Match.")
    seen = None if if_match == "*" else if_match.strip('"')
    page = optimistic.Row(engine, "pages", {"id": number})
    return respond(optimistic.update(page, lambda _: {"text": text}, version=seen))
