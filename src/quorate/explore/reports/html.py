"""The report for a browser: one file without scripts or links to other files, with a diagram for each finding."""

from base64 import b64encode
from collections import Counter
from collections.abc import Sequence
from importlib import resources

from jinja2 import Environment, PackageLoader, StrictUndefined

from quorate.explore.reports import text
from quorate.explore.reports.diagram import diagram_of
from quorate.explore.verdict.advice import diagnose
from quorate.explore.verdict.findings import Result


def render(results: Sequence[Result]) -> str:
    environment = Environment(
        loader=PackageLoader("quorate.explore", "reports"),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    template = environment.get_template("report.html")
    page = template.render(
        results=results, text=text, diagnose=diagnose, diagram_of=diagram_of, counted=Counter, asset=_asset
    )
    return page.encode(errors="backslashreplace").decode()  # The name of a binary key may have surrogates.


def _asset(path: str) -> str:
    """Return one of the console's files in base64, for a data URL."""
    return b64encode(resources.files("quorate").joinpath(f"console/static/{path}").read_bytes()).decode()
