"""The console's static files, for pages that must be one file: the search's report and the recording of a demo."""

import re
from base64 import b64encode
from importlib import resources
from typing import Final

CONTENT_TYPES: Final = {"css": "text/css", "js": "text/javascript", "svg": "image/svg+xml", "woff2": "font/woff2"}


def read(name: str) -> bytes:
    """Return a file in the folder ``static``."""
    return resources.files(__package__).joinpath(f"static/{name}").read_bytes()


def data_url(name: str) -> str:
    return f"data:{CONTENT_TYPES[name.rpartition('.')[2]]};base64,{b64encode(read(name)).decode()}"


def style_sheet(name: str) -> str:
    """Return a style sheet that contains all the files to which it refers."""
    text = re.sub(r"url\((.+?)\)", lambda found: f"url({data_url(found[1])})", read(name).decode())
    return re.sub(r'@import "(.+?)";', lambda found: style_sheet(found[1]), text)
