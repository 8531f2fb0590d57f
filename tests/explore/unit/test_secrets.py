"""No report shows a token, a password or a cookie, or a part of one."""

import io
from dataclasses import replace

import pytest

from quorate.explore.application.apps import with_output
from quorate.explore.application.events import Event, Operation, Role
from quorate.explore.application.workload import Point
from quorate.explore.common.data import ActionResult, Change, ChangeKind, DataEntry, Difference, EntryKind
from quorate.explore.explain.findings import ExperimentOutcome, Result, Verdict
from quorate.explore.reports import html, json_report, junit, sarif
from quorate.explore.reports.events import Confirmed, Suspected
from quorate.explore.reports.masking import masked
from quorate.explore.reports.terminal import TerminalReport
from quorate.explore.secrets import Secrets
from quorate.explore.services import messages
from quorate.explore.stacks.frames import CallSite, Frame
from quorate.faults.request import Request


@pytest.mark.parametrize(
    ("template", "secret"),
    [
        ("GET /a?page=2&access_token=@&b=1", "abc"),
        ('{"password": "@", "name": "ann"}', 'two \\" words'),
        ('{\\"apiKey\\":\\"@\\"}', "abc"),
        ("user[password]=@", "abc"),
        ("PGPASSWORD=@ psql", "abc"),
        ("curl -u ann:@ $WEB", "abc"),
        ("Cookie: @", "a=b; c=d"),
        ("Authorization: Bearer @", "abcdef"),
        ("sent Basic @", "YW5uOmFiYw=="),
        ("postgres://ann:@", "abc"),
        ("got @ twice", "eyJhbGciOiJIUzI1NiJ9.e30.abc"),
        ("(1, @, ann)", "$2a$10$N9qo8uLOickgx2ZMRZoMye.jZAgcfl7p92"),
        ("(1, @, ann)", "pbkdf2_sha256$600000$salt$aGFzaA=="),
        ("GET /reset/@/confirm", "Zx81kQp0LmW3vT7yBn5RcA"),
        ("GET user:@", "0123456789abcdef" * 2),
    ],
)
def test_a_secret_is_masked_by_its_name_or_its_shape(template: str, secret: str) -> None:
    host = "@db/shop" if "://" in template else ""
    assert Secrets().mask(template.replace("@", secret) + host) == template.replace("@", "***") + host


@pytest.mark.parametrize(
    "line",
    [
        "PUT /orders/7c9e6679-7425-40de-944b-e07fc1f90ae7 #2",
        "stale users.password, missing oauth2_provider_accesstoken",
        "UPDATE users SET token = ? WHERE id = ?",
        "token=NULL, tokens=5000, bypass=yes, at=2027-01-02T01:39:21+00:00",
        "com.shop.AbstractOrderServiceFactoryBean",
    ],
)
def test_other_text_stays(line: str) -> None:
    assert Secrets().mask(line) == line


def test_the_secrets_of_a_request_are_masked_wherever_they_reappear() -> None:
    secrets = Secrets()
    headers = [
        (b"Cookie", b"lang=en; s=biscuit"),
        (b"Authorization", b"Basic YW5uOmh1bnRlcjI="),
        (b"X-Api-Key", b"opener"),
    ]
    secrets.learn_request(b"/a?token=one%2Ftwo", headers, b'{"user": {"name": "annabel", "password": "sesame"}}')
    secrets.learn_request(b"/a", [], b"name=annabel&password=let+me+in")
    line = "en annabel s:biscuit hunter2 opener one/two one%2Ftwo sesame, let me in"
    assert secrets.mask(line) == "en annabel s:*** *** *** *** *** ***, ***"


def result_with_secrets() -> Result:
    user = DataEntry(EntryKind.ROW, "users", {"id": "1", "reset_token": "open-sesame"}, ("id",))
    changes = (
        Change(ChangeKind.MISSING, messages.mail(["ann@example.com"], b"\r\n" + b". " * 27 + b"open-sesame")),
        Change(ChangeKind.EXTRA, messages.call("POST", "/hook/open-sesame?k=open-sesame", None, b"v=open-sesame")),
        Change(ChangeKind.EXTRA, DataEntry(EntryKind.KEY, "cache[1]:open-sesame", {})),
        Change(ChangeKind.EXTRA, DataEntry(EntryKind.KEY, "cache[1]:a", {})),
        Change(ChangeKind.STALE, user, replace(user, fields={"id": "1", "reset_token": "open-barley"})),
    )
    outcome = ExperimentOutcome(
        "pause", "web: redis GET open-sesame", Verdict.WRONG, [ActionResult("GET /open-sesame", True)]
    )
    result = Result("shop", error=with_output("web died", ". " * 497 + "open-sesame" + " ." * 3000))
    result.add(replace(outcome, difference=Difference(changes, ()), events=[Event("web", "redis", "GET open-sesame")]))
    return result


def test_every_output_is_masked_before_it_is_shortened() -> None:
    raw, stream = result_with_secrets(), io.StringIO()
    lines: list[str] = []
    terminal = TerminalReport(stream, lines.append)
    terminal.handle(masked(Suspected(raw.outcomes[0]), Secrets()))
    terminal.handle(masked(Confirmed(raw.findings[0]), Secrets()))
    result = masked(raw, Secrets())
    terminal.finish(result)
    for output in (
        *lines,
        stream.getvalue(),
        html.render([result]),
        junit.render([result]),
        json_report.render(result),
        sarif.render(result),
    ):
        assert "***" in output
        assert "open-" not in output
    assert "reset_token is *** (another value), expected ***" in stream.getvalue()
    assert len(result.error) < 1100


@pytest.mark.parametrize(
    "line",
    [
        'API_SECRET: str = "@"',
        'os.getenv("@", "@")',
        "smtp.login('@', '@')",
        'ds.setPassword("@");',
        "token = make(user)",
    ],
)
def test_the_strings_near_a_secret_name_are_masked_but_not_the_code(line: str) -> None:
    code = line.replace('("@",', '("DB_PASSWORD",').replace("@", "hunter2")
    assert Secrets().mask_code(code) == line.replace("@", "***")


def test_an_author_is_no_secret() -> None:
    line = 'db.execute("INSERT INTO comments (author) VALUES (3)")'
    assert Secrets().mask_code(line) == line


def test_a_secret_in_the_source_code_is_masked() -> None:
    site = CallSite((Frame("app.py", 2, "pay", ((1, 'API_KEY = "open-sesame"'), (2, "charge()"))),))
    operation = Operation(Point("web", "http", "POST", "/"), Request("POST", {}), site=site)
    event = Event("web", "http", "POST /", operation=operation, role=Role.FAULT)
    result = Result("shop")
    result.add(ExperimentOutcome("refusal", "", Verdict.WRONG, events=[event]))
    page = html.render([masked(result, Secrets())])
    assert "charge()" in page
    assert "open-sesame" not in page
