"""``quorate completion``: prints a shell's completion script, and computes the candidates for that script.

The script passes the line up to the cursor to ``quorate completion --complete``, which reads the commands' own parsers.
So an installed script stays correct after an upgrade. Where there is no candidate, the shell completes file names.
"""

import argparse
import shlex
import sys
from collections.abc import Sequence
from itertools import dropwhile
from typing import Final

from quorate.cli import commands
from quorate.errors import UsageError

_SCRIPTS: Final = {
    "bash": r"""# Add this line to ~/.bashrc: eval "$(quorate completion bash)"
_quorate() {
    local name rest program=${1/#\~\//$HOME/}
    COMPREPLY=()
    # Readline replaces only the text after an equals sign.
    while IFS=$'\t' read -r name rest; do
        [ -z "$name" ] || COMPREPLY+=("${name#*=}")
    done <<<"$(printf '%s\n' "${COMP_LINE:0:COMP_POINT}" | "$program" completion --complete 2>/dev/null)"
}
complete -o default -F _quorate quorate
""",
    "zsh": r"""#compdef quorate
# Add this line to ~/.zshrc, after compinit: eval "$(quorate completion zsh)"
_quorate() {
    local -a found
    local line="${words[1,CURRENT-1]} $PREFIX"
    found=(${(f)"$(print -r -- "$line" | ${~words[1]} completion --complete 2>/dev/null)"})
    if (( $#found )); then
        found=("${(@)found//$'\t'/:}")
        _describe quorate found
    else
        _files
    fi
}
if [[ $funcstack[1] == _quorate ]]; then
    _quorate "$@"
else
    compdef _quorate quorate
fi
""",
    "fish": r"""# Save this script: quorate completion fish > ~/.config/fish/completions/quorate.fish
function __quorate_complete
    set -l words (commandline -opc)
    set -l current (commandline -ct)
    set -l line (string escape -- $words) "$current"
    set -g __quorate_found (echo $line | $words[1] completion --complete 2>/dev/null)
    set -q __quorate_found[1]
end
complete -c quorate -f -n __quorate_complete -a '$__quorate_found'
""",
}
_CURSOR: Final = "\0"
"""This character marks the word under the cursor, which may be empty."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "shell", metavar="SHELL", nargs="?", choices=_SCRIPTS, help="%(choices)s; the script says how to install it"
    )
    parser.add_argument("--complete", action="store_true", help=argparse.SUPPRESS)


def run(arguments: argparse.Namespace) -> int:
    """Print the script, and return 0. With ``--complete``, print the candidates, and return 1 if there are none."""
    if arguments.complete:
        found = candidates(sys.stdin.read().removesuffix("\n"))
        sys.stdout.writelines(f"{name}\t{purpose}\n" if purpose else f"{name}\n" for name, purpose in found.items())
        return 0 if found else 1
    if arguments.shell is None:
        raise UsageError(f"the shell is missing, expected one of {', '.join(_SCRIPTS)}")
    sys.stdout.write(_SCRIPTS[arguments.shell])
    return 0


def candidates(line: str) -> dict[str, str]:
    """Return the words that can complete the last word of a command line, each with its description."""
    try:
        # Skip any variable assignments at the start of the line, and then the program's name.
        _, *before, last = dropwhile(lambda word: "=" in word, shlex.split(line + _CURSOR))
    except ValueError:
        return {}
    current = last.removesuffix(_CURSOR)
    if not before:
        found = {name: entry[0] for name, entry in commands.COMMANDS.items()}
        found = _options(commands.root_parser()) if current.startswith("-") else found
    elif before[0] in commands.COMMANDS:
        found = _following(commands.parser_of(before[0]), before[1:], current)
    else:
        return {}
    return {name: purpose for name, purpose in found.items() if name.startswith(current)}


def _following(parser: argparse.ArgumentParser, words: Sequence[str], current: str) -> dict[str, str]:
    """Return the words that ``parser`` accepts after ``words``, each with its description.

    ``current``, the word under the cursor, only decides whether options or values are returned.
    """
    options = parser._option_string_actions
    positionals = [action for action in parser._actions if not action.option_strings]
    expecting: argparse.Action | None = None
    for at, word in enumerate(words):
        upcoming = expecting or (positionals[0] if positionals else None)
        remainder = upcoming is not None and upcoming.nargs == argparse.REMAINDER
        if word == "--" or (remainder and (expecting or word.partition("=")[0] not in options)):
            return {}
        if expecting is not None:
            expecting = None
        elif word.startswith("-") and word != "-":
            expecting = options[word] if word in options and options[word].nargs != 0 else None
        elif isinstance(upcoming, argparse._SubParsersAction):
            return _following(upcoming.choices[word], words[at + 1 :], current) if word in upcoming.choices else {}
        elif upcoming is not None and upcoming.nargs not in ("*", "+"):
            del positionals[0]
    if expecting is not None:
        return _values(expecting)
    option, equals, _ = current.partition("=")
    if equals and option in options:
        return {f"{option}={name}": purpose for name, purpose in _values(options[option]).items()}
    return _options(parser) if current.startswith("-") or not positionals else _values(positionals[0])


def _options(parser: argparse.ArgumentParser) -> dict[str, str]:
    return {
        option: _description(action)
        for option, action in parser._option_string_actions.items()
        if option.startswith("--") and action.help != argparse.SUPPRESS
    }


def _values(action: argparse.Action) -> dict[str, str]:
    found = dict.fromkeys(map(str, action.choices or ()), "")
    if isinstance(action, argparse._SubParsersAction):
        found |= {choice.dest: _description(choice) for choice in action._choices_actions}
    return found


def _description(action: argparse.Action) -> str:
    """Expand a help text without argparse's formatter, which adds colours."""
    values = {**vars(action), "choices": ", ".join(map(str, action.choices or ()))}
    return " ".join(((action.help or "") % values).split())
