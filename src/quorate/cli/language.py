"""The default of the ``--lang`` option."""

import os


def locale_language() -> str:
    """Return the language that the variables of gettext select. The locale need not be installed."""
    names = (os.environ.get(variable) for variable in ("LANGUAGE", "LC_ALL", "LC_MESSAGES", "LANG"))
    return "zh" if next(filter(None, names), "").startswith("zh") else "en"
