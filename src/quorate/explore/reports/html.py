"""The report for a browser: one file without scripts or links to other files, with a diagram for each finding."""

from collections import Counter
from collections.abc import Sequence

from jinja2 import Environment, PackageLoader, StrictUndefined

from quorate.console import assets
from quorate.explore.common.language import LANGUAGE, tr
from quorate.explore.explain.advice import assumption_of, fix_for, recipe_for
from quorate.explore.explain.findings import Result
from quorate.explore.reports import recipes, text
from quorate.explore.reports.diagram import diagram_of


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
        results=results,
        text=text,
        assumption_of=assumption_of,
        fix_for=fix_for,
        recipe_for=recipe_for,
        recipes=recipes,
        diagram_of=diagram_of,
        counted=Counter,
        assets=assets,
        tr=tr,
        language=LANGUAGE.get(),
    )
    return page.encode(errors="backslashreplace").decode()  # The name of a binary key may have surrogates.
