"""Lists the fields of a class with ``__slots__``, even if mypyc compiled the class."""


def fields_of(kind: type) -> tuple[str, ...]:
    names: tuple[str, ...] = getattr(kind, "__slots__", ()) or getattr(kind, "__mypyc_attrs__", ())
    assert names, f"{kind.__name__} names no fields"
    return names
