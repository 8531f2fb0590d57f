"""Bug: two callers see that a seat is free, and both book it, because the write does not compare the version.

Exposed by: pausing the UPDATE of one caller while the other runs.
Fix: the first example of docs/fix/optimistic.md.
"""

from _shared import FIXED, database, serve
from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

from quorate import optimistic

engine = create_engine("postgresql+psycopg://", creator=database)


class Base(DeclarativeBase):
    pass


class Taken(Exception):
    pass


class Seat(Base):
    __tablename__ = "seats"
    name: Mapped[str] = mapped_column(primary_key=True)
    taken_by: Mapped[str | None]
    version: Mapped[int] = mapped_column()
    __mapper_args__ = {"version_id_col": version}


Session = sessionmaker(engine)


@optimistic.retry
def book(name: str, who: str) -> None:
    with optimistic.transaction(Session) as session:
        seat = session.get_one(Seat, name)
        if seat.taken_by not in (None, who):
            raise Taken(name)
        seat.taken_by = who


def take(name, who):
    if FIXED:
        book(name, who)
        return
    with database() as db:
        (taken_by,) = db.execute("SELECT taken_by FROM seats WHERE name = %s", [name]).fetchone()
        if taken_by not in (None, who):
            raise Taken(name)
        db.execute("UPDATE seats SET taken_by = %s WHERE name = %s", [who, name])


serve(take)
