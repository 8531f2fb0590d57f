"""The exceptions of the inspection clients."""

from quorate.errors import QuorateError


class InspectionError(QuorateError):
    """A service refused a request, or did not answer it. The message may quote stored data."""


class UnreachableError(InspectionError):
    """The service did not complete the request in time. A write may or may not have been executed."""


class AccessDeniedError(InspectionError):
    """The service rejected the credentials, or they do not permit the request."""


class UnavailableFeatureError(InspectionError):
    """The settings rule out a feature that many applications do not use. The service works otherwise."""


class NotFoundError(InspectionError):
    """The topic, group, znode or other object does not exist."""


class AlreadyExistsError(InspectionError):
    """The object to create exists already."""


class NotEmptyError(InspectionError):
    """The znode to delete has children."""


class NoOffsetError(InspectionError):
    """The group has no committed offset to shift."""


class VersionMismatchError(InspectionError):
    """The object has changed since it was read, so nothing was written."""
