"""Loses an update despite SQLModel's version column, and then fixes that. See docs/fix/libraries.md.

Ann and Bob both open version 1 of a page, edit it, and send it back with that version number. SQLModel checks the
version that the session has just loaded, and not the version that Bob saw, so `save` overwrites Ann's text.
`save_fixed` compares the two. It still needs the column's own check, which detects a write that happens between
`session.get` and the commit.
"""

from sqlalchemy import Column, Integer
from sqlmodel import Field, Session, SQLModel, create_engine

version_column = Column("version", Integer, nullable=False)


class Page(SQLModel, table=True):
    id: int = Field(primary_key=True)
    text: str
    version: int = Field(default=1, sa_column=version_column)
    __mapper_args__ = {"version_id_col": version_column}


def save(page, body):
    page.sqlmodel_update(body)
    return "saved"


def save_fixed(page, body):
    if body.pop("version") != page.version:
        return "conflict"
    page.sqlmodel_update(body)
    return "saved"


for handler in (save, save_fixed):
    engine = create_engine("sqlite://")
    SQLModel.metadata.create_all(engine)
    with Session(engine) as session:
        session.add(Page(id=1, text=""))
        session.commit()
    for user in ("Ann", "Bob"):
        with Session(engine) as session:
            page = session.get(Page, 1)
            result = handler(page, {"text": f"by {user}", "version": 1})
            session.commit()
            print(f"{handler.__name__}, {user}: {result}; version {page.version} is {page.text!r}")
