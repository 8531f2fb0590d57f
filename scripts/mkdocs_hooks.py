"""MkDocs hooks that let the same Markdown files work in the repository and on the site.

Links in the Markdown files are relative to the repository's layout. A link target outside docs/ is added to the site:
README.md as the home page, other Markdown files as pages, and source files and folders as listings. The recording of
a demo stands for its lesson, and their folder for the list of lessons and playgrounds (see ``learn_site``).
A missing target is logged as a warning, which fails ``mkdocs build --strict``.
MkDocs itself checks the anchors.
"""

import logging
import os
import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.plugins import get_plugin_logger
from mkdocs.structure.files import File, Files, InclusionLevel
from scripts import learn_site

from quorate.demos.page import RECORDINGS

ROOT = Path(__file__).resolve().parents[1]
DOCS = ROOT / "docs"
HOME = ROOT / "README.md"
CODE_OR_LINK = re.compile(r"(?P<ticks>`+).+?(?P=ticks)|\]\((?!\w+:)(?P<path>[^)#\s]+)", re.DOTALL)
"""Matches code, which must stay unchanged, or the path of a relative link."""
SITE_ONLY = re.compile(r"<!-- site:\s(.+?)\s-->", re.DOTALL)
"""Matches Markdown that only the site shows, such as a link to a page that is generated."""
REPOSITORY_ONLY = re.compile(r"<!-- repository: begin -->.*?<!-- repository: end -->", re.DOTALL)
"""Matches Markdown that stands in for generated content in the repository, and that the site leaves out."""
SPHINX_ROLE = re.compile(r":(?:attr|class|data|exc|func|meth|mod):<code>~?")

log = get_plugin_logger("links")

# griffe 2.5 reports an error for a function that has the name of an import under TYPE_CHECKING. The only such function
# is not in the API reference.
logging.getLogger("mkdocs.plugins.griffe").addFilter(lambda record: "mypyc.mypyc_attr" not in record.getMessage())
logging.getLogger("quorate.servers").setLevel(logging.ERROR)  # They would warn of each fault in a playground.


def site_path(path: Path, language: str = "en") -> str:
    """Return the path of a repository file or folder in the site's sources."""
    if path == HOME:
        return "index.md"
    if path.is_relative_to(RECORDINGS):
        return "learn/" + learn_site.file_name("learn" if path == RECORDINGS else "learn/demo", language, path.stem)
    if path.is_relative_to(DOCS):
        return path.relative_to(DOCS).as_posix()
    return f"repository/{path.relative_to(ROOT).as_posix().removesuffix('.md').lstrip('.')}.md"


def listing(path: Path) -> str:
    """Return a page that shows a source file, or the names in a folder."""
    if path.is_dir():
        text = "\n".join(sorted(each.name for each in path.iterdir() if each.name != "__pycache__"))
    else:
        text = path.read_text(encoding="utf-8")
    header = f"---\nsearch:\n  exclude: true\n---\n# `{path.relative_to(ROOT)}`"
    return f"{header}\n\n`````{path.suffix[1:]}\n{text}\n`````\n"


def rewrite_links(page: Path, targets: list[Path]) -> str:
    """Return the page's Markdown with links for the site, and append its targets outside docs/ to ``targets``."""

    def rewrite(match: re.Match[str]) -> str:
        if not match["path"]:
            return match[0]
        target = (page.parent / match["path"]).resolve()
        if not (target.exists() and target.is_relative_to(ROOT)):
            log.warning(f"{page.relative_to(ROOT)}: the link target {match['path']} is not in the repository")
            return match[0]
        if not target.is_relative_to(DOCS):
            targets.append(target)
        language = "zh" if page.name.endswith(".zh-CN.md") else "en"
        return "](" + os.path.relpath(site_path(target, language), Path(site_path(page)).parent)

    text = REPOSITORY_ONLY.sub("", page.read_text(encoding="utf-8"))
    return CODE_OR_LINK.sub(rewrite, SITE_ONLY.sub(r"\1", text))


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Rewrite the links of all pages, and add the targets that are outside docs/."""
    for name, content in learn_site.files():
        files.append(File.generated(config, f"learn/{name}", content=content))
    targets = [HOME]
    for file in files.documentation_pages():
        file.content_string = rewrite_links(DOCS / file.src_uri, targets)
    while targets:
        path = targets.pop()
        if site_path(path) not in files.src_uris:
            text = rewrite_links(path, targets) if path.suffix == ".md" else listing(path)
            files.append(File.generated(config, site_path(path), content=text, inclusion=InclusionLevel.NOT_IN_NAV))
    return files


def on_page_content(html: str, **_: object) -> str:
    """Remove the reStructuredText markup of docstrings that Markdown does not know: roles, and ``::`` before code."""
    return SPHINX_ROLE.sub("<code>", html).replace("::</p>", ":</p>")
