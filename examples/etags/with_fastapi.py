"""A page that refuses an edit of an old version. Run: uvicorn with_fastapi:app"""

from typing import Annotated

from fastapi import Body, FastAPI, Header, Response
from fastapi.responses import JSONResponse
from sqlalchemy import create_engine
from sqlalchemy.exc import NoResultFound
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

from quorate import optimistic

app = FastAPI()
engine = create_engine("sqlite:///pages.db")
Session = sessionmaker(engine, expire_on_commit=False)
with engine.begin() as connection:
    connection.exec_driver_sql("create table if not exists pages (id integer primary key, text text, version bigint)")
    connection.exec_driver_sql("insert or ignore into pages values (1, 'Welcome', 1)")

app.add_exception_handler(NoResultFound, lambda *_: Response(status_code=404))
app.add_exception_handler(optimistic.VersionMismatchError, lambda *_: Response(status_code=412))
app.add_exception_handler(optimistic.VersionRequiredError, lambda *_: Response(status_code=428))


class Base(DeclarativeBase):
    pass


class Page(Base):
    __tablename__ = "pages"
    id: Mapped[int] = mapped_column(primary_key=True)
    text: Mapped[str]
    version: Mapped[int] = mapped_column()
    __mapper_args__ = {"version_id_col": version}  # noqa: RUF012


def respond(page):
    return JSONResponse({"text": page.text}, headers={"ETag": f'"{page.version}"'})


@app.get("/pages/{number}")
def show(number: int):
    with Session() as session:
        return respond(session.get_one(Page, number))


@app.put("/pages/{number}")
@optimistic.retry
def edit(number: int, text: Annotated[str, Body(embed=True)], if_match: Annotated[str | None, Header()] = None):
    with optimistic.transaction(Session) as session:
        page = session.get_one(Page, number)
        optimistic.check_version(page, if_match)
        page.text = text
    return respond(page)
