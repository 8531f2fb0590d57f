"""The view of a demo's steps as lines of text."""

from typing import Final

from quorate.demos.events import Step, translate

BOLD, DIM, RED, GREEN, YELLOW, CYAN = "1", "2", "31", "32", "33", "36"
EXPLANATION: Final = "\f"
"""The prefix of a line that introduces the events after it. The pager removes it."""


def styled(text: str, style: str) -> str:
    """Return ``text`` in one of the styles. The pager removes the styles unless the terminal supports colors."""
    return f"\x1b[{style}m{text}\x1b[0m"


def lines(step: Step, language: str) -> str:
    """Return a step as text for the pager."""
    text = step.text[language]
    verdicts = {"anomaly": ("✗", RED), "state": ("•", YELLOW), "check": ("✓", GREEN)}
    if step.kind == "part":
        return f"{EXPLANATION}\n{EXPLANATION}{styled(text, BOLD)}\n"
    if step.kind == "say":
        return f"{EXPLANATION}   {text}\n"
    if step.kind == "failure":
        return f"   {styled(translate(language, 'FAILED: {reason}', reason=text), RED)}\n"
    if step.kind in verdicts:
        mark, style = verdicts[step.kind]
        return f"   {styled(f'{mark} {text}', style)}\n"
    service = step.source.rpartition("/")[0]
    nodes = f"{step.source} → {step.target.removeprefix(f'{service}/')}" if step.target else step.source
    if step.kind == "lost":
        text = translate(language, "{message} (does not arrive)", message=text)
    text = styled(text, RED) if step.kind in ("fault", "lost") else text
    return f"   {styled(f'{step.at:6.3f} s', DIM)}  {styled(f'{nodes:22}', CYAN)} {text}\n"
