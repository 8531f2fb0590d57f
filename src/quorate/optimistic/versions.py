"""Compares a stored version with the one that a client saw.

Unlike RFC 9110, section 13.1.1, the comparison accepts a weak ETag. The reason is that nginx and Django's
``GZipMiddleware`` weaken the ETag of a response that they compress, although it still identifies the same version.
"""

from typing import Any

from quorate.errors import UsageError
from quorate.optimistic.errors import ConflictError, VersionMismatchError, VersionRequiredError
from quorate.sql import current
from quorate.sql.drivers import class_names

_ORM_CONNECTIONS = {"django.BaseDatabaseWrapper", "sqlalchemy.AsyncSession", "sqlalchemy.Session"}


def check_version(instance: Any, expected: str | None) -> None:
    """Check that an instance has the version that the client saw, and make the transaction increase that version.

    The transaction therefore conflicts with any concurrent edit, even if it changes only related rows or nothing.

    Args:
        instance: An instance of a SQLAlchemy model with ``version_id_col``, or of a Django model with a field from
            django-concurrency. With any other ORM, pass the stored version, and write it conditionally yourself.
        expected: A version, or an ``If-Match`` header with one or more ETags. ``*`` accepts any version.

    Raises:
        VersionMismatchError: The version does not match. Respond with status 412.
        VersionRequiredError: ``expected`` is None. Respond with status 428.
        ConflictError: Another writer has changed Django's row since it was read.
        UsageError: ``expected`` is not a ``str``, the model has no version, or a version was passed in place of an
            instance of SQLAlchemy or Django.

    Examples:
        >>> optimistic.check_version(7, 'W/"7"')
        >>> optimistic.check_version(8, '"7"')
        Traceback (most recent call last):
        quorate.optimistic.errors.VersionMismatchError: the value has the version '8', expected '"7"'
    """
    if "django.Model" in class_names(instance):
        _check_django(instance, expected)
    elif hasattr(type(instance), "__mapper__"):
        _check_sqlalchemy(instance, expected)
    elif any(class_names(block.connection) & _ORM_CONNECTIONS for block in current.blocks()[:1]):
        raise UsageError(
            f"check_version got a value of type {type(instance).__name__}, expected the model's instance, because the "
            "ORM would not check the version if only related rows change"
        )
    else:
        compare(instance, expected, "the value")


def compare(stored: object, expected: str | None, name: object) -> None:
    """Raise VersionMismatchError unless ``expected`` accepts the stored version, or UsageError if it is invalid."""
    if expected is None:
        raise VersionRequiredError(f"the version of {name} is missing, expected the one that the client has read")
    if expected == "*":
        return
    if not isinstance(expected, str):
        raise UsageError(f"version is of type {type(expected).__name__}, expected the str that read returns")
    accepted = [etag.strip().removeprefix("W/").strip('"') for etag in expected.split(",")]
    if str(stored) not in accepted:
        raise VersionMismatchError(f"{name} has the version {str(stored)!r}, expected {expected!r}")


def _check_sqlalchemy(instance: Any, expected: str | None) -> None:
    """Make the next flush send an UPDATE, which compares the version in the database."""
    from sqlalchemy import inspect
    from sqlalchemy.orm.attributes import flag_modified

    state, name = inspect(instance), type(instance).__name__
    mapper = state.mapper.base_mapper
    if mapper.version_id_col is None:
        raise UsageError(f"{name} has no version, expected version_id_col in its __mapper_args__")
    key = mapper.get_property_by_column(mapper.version_id_col).key
    # An earlier call may have set the next version already.
    version = next(iter(state.attrs[key].history.deleted), None) or getattr(instance, key)
    compare(version, expected, f"the {name}")
    if mapper.version_id_generator:
        setattr(instance, key, mapper.version_id_generator(version))
        return
    # The server or the application sets the version. Its column may be read-only, like PostgreSQL's xmin.
    fixed = {*mapper.primary_key, mapper.version_id_col}
    others = (each for each in mapper.column_attrs if each.key in state.dict and fixed.isdisjoint(each.columns))
    writable = (each.key for each in others if getattr(each.columns[0], "computed", True) is None)
    flag_modified(instance, next(writable, key))


def _check_django(instance: Any, expected: str | None) -> None:
    """Increase the version at once, because Django writes only what the application saves."""
    from django.db import router

    model, name = type(instance), type(instance).__name__
    fields = [
        field.attname for field in model._meta.concrete_fields if "concurrency.VersionField" in class_names(field)
    ]
    if not fields:
        raise UsageError(f"{name} has no version, expected a field from django-concurrency")
    key, database = fields[0], router.db_for_write(model, instance=instance)
    version = getattr(instance, key)
    compare(version, expected, f"the {name}")
    if not model._base_manager.using(database).filter(pk=instance.pk, **{key: version}).update(**{key: version + 1}):
        raise ConflictError(f"the {name} no longer has the version {version}")
    instance.refresh_from_db(database, fields=[key])  # A trigger may have set another version.
