"""Stored text is never markup, in the console's HTML or in the labels of metrics."""

import re
from html.parser import HTMLParser
from unittest.mock import patch

from hypothesis import given
from hypothesis import strategies as st

from quorate.common.metrics import labels
from quorate.console.rendering import _environment

_TEXTS = st.text(st.characters() | st.sampled_from("<>&\"'\\\n=,{} /a"))


@given(_TEXTS)
def test_any_text_gives_html_with_the_same_structure(text: str) -> None:
    page = _environment().from_string('<a title="{{ text }}">{{ text }}</a>').render(text=text)
    parser = HTMLParser()
    with patch.object(parser, "handle_starttag") as start:
        parser.feed(page)
    assert [(one.args[0], [*dict(one.args[1])]) for one in start.call_args_list] == [("a", ["title"])]


def test_no_template_turns_escaping_off_or_has_an_attribute_without_quotes() -> None:
    environment = _environment()
    assert environment.loader is not None
    for name in environment.list_templates():
        source, *_ = environment.loader.get_source(environment, name)
        assert not re.search(r"\|\s*safe\b|autoescape|<\w[^<>]*\s[\w-]+=\{\{", source), name


@given(_TEXTS)
def test_any_text_is_the_value_of_one_label(text: str) -> None:
    found = re.fullmatch(r'\{name="((?:[^"\\\n]|\\["\\n])*)"\}', labels(name=text))
    assert found is not None
    assert re.sub(r"\\(.)", lambda escape: escape[1].replace("n", "\n"), found[1]) == text
