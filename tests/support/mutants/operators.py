"""The mutants of a module, and the instrumented code in which each of them can be switched on.

A mutant deletes one statement of a function, or replaces one condition by a constant. Assertions and log messages are
not mutated, and neither is the code outside functions.
"""

import ast
import re
from collections import Counter
from dataclasses import dataclass
from typing import Literal

Kind = Literal["condition", "statement", "definition"]
"""A definition is the first assignment to a name, or a function's result. Nearly every use fails without it."""
KINDS: tuple[Kind, ...] = ("condition", "statement", "definition")

SWITCH_MODULE = "_mutant_switch"
_IMPORT = (
    f"from {SWITCH_MODULE} import "
    "STATES as _mutant_states, condition as _mutant_condition, is_deleted as _mutant_is_deleted"
)
_LOG_CALL = re.compile(r"(\w+\.)*_?(log|logger|LOG)\.(debug|info|warning|error|exception|critical)\(")
_JUMPS = (ast.Return, ast.Raise, ast.Continue, ast.Break)
_ASSIGNMENTS = (ast.Assign, ast.AnnAssign)
_DELETABLE = (*_JUMPS, *_ASSIGNMENTS, ast.AugAssign, ast.Delete, ast.Expr)


@dataclass(frozen=True)
class Mutant:
    number: int
    kind: Kind
    path: str
    line: int
    change: str
    """The function and what happens to it. With the path, it identifies the mutant even if its line has moved."""

    @property
    def name(self) -> str:
        return f"{self.path} {self.change}"

    def __str__(self) -> str:
        return f"{self.path}:{self.line} {self.change}"


def instrument(path: str, source: str, first_number: int) -> tuple[str, list[Mutant]]:
    """Return the instrumented source of a module, and its mutants, which are numbered from ``first_number``."""
    module = ast.parse(source, path)
    instrumenter = _Instrumenter(path, first_number)
    instrumenter.visit(module)
    # The docstring and the imports from __future__ must stay first.
    start = next((at for at, each in enumerate(module.body) if not _is_preamble(each)), len(module.body))
    module.body.insert(start, ast.parse(_IMPORT).body[0])
    return ast.unparse(ast.fix_missing_locations(module)), instrumenter.mutants


def _is_preamble(node: ast.stmt) -> bool:
    return isinstance(node, ast.Expr) or (isinstance(node, ast.ImportFrom) and node.module == "__future__")


def _is_exempt(node: ast.stmt) -> bool:
    """Return whether a statement does nothing but document, declare, assert or log."""
    match node:
        case ast.Expr(ast.Constant()) | ast.AnnAssign(value=None) | ast.Assert() | ast.Pass():
            return True
        case ast.Expr(ast.Call()):
            return bool(_LOG_CALL.match(ast.unparse(node)))
        case ast.If(body=body, orelse=orelse):
            return all(map(_is_exempt, body + orelse))
    return False


def _expression(source: str) -> ast.expr:
    return ast.parse(source, mode="eval").body


class _Instrumenter(ast.NodeTransformer):
    def __init__(self, path: str, first_number: int) -> None:
        self.mutants: list[Mutant] = []
        self._path = path
        self._first_number = first_number
        self._changes: Counter[str] = Counter()
        self._scope: list[str] = []
        self._defined: set[str] | None = None
        """The names that the current function has assigned so far. It is None outside functions."""
        self._results: set[ast.stmt] = set()
        """The return statements at which a function would end anyway."""
        self._guarded: set[ast.stmt] = set()
        """The statements whose deletion is the same as that of the ``if`` around them."""

    def _add(self, kind: Kind, line: int, change: str) -> int:
        change = f"{'.'.join(self._scope)}: {change}"
        self._changes[change] += 1
        if self._changes[change] > 1:
            change += f" (occurrence {self._changes[change]})"
        self.mutants.append(Mutant(self._first_number + len(self.mutants), kind, self._path, line, change))
        return self.mutants[-1].number

    def visit(self, node: ast.AST) -> ast.AST:
        if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            return self._definition(node)
        if self._defined is None:
            return self.generic_visit(node)
        match node:
            case ast.JoinedStr():
                return node
            case ast.stmt() if _is_exempt(node):
                return node
            case ast.If():
                if len(node.body) == 1 and not node.orelse:
                    self._guarded.add(node.body[0])
                # A guard that always fires disables its function, which says nothing about the guard's tests.
                is_guard = not node.orelse and isinstance(node.body[-1], _JUMPS)
                node.test = self._condition(node.test, *((False,) if is_guard else (False, True)))
                node.body, node.orelse = self._block(node.body), self._block(node.orelse)
                return node
            case ast.IfExp():
                node.test = self._condition(node.test, False, True)
                node.body, node.orelse = self._value(node.body), self._value(node.orelse)
                return node
            case ast.comprehension():
                node.iter, node.ifs = self._value(node.iter), [self._condition(each, True) for each in node.ifs]
                return node
            case ast.BoolOp():
                return self._operands(node)
            case ast.stmt() if isinstance(node, _DELETABLE):
                return self._statement(node)
        return self.generic_visit(node)

    def _value(self, node: ast.expr) -> ast.expr:
        visited = self.visit(node)
        assert isinstance(visited, ast.expr)
        return visited

    def _block(self, statements: list[ast.stmt]) -> list[ast.stmt]:
        return [each for each in map(self.visit, statements) if isinstance(each, ast.stmt)]

    def _definition(self, node: ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef) -> ast.stmt:
        outer, self._defined = self._defined, None
        if not isinstance(node, ast.ClassDef):
            self._defined = {each.arg for each in ast.walk(node.args) if isinstance(each, ast.arg)}
            self._defined |= {name for each in node.body if isinstance(each, ast.Nonlocal) for name in each.names}
            self._results.add(node.body[-1])
        self._scope.append(node.name)
        node.body = self._block(node.body)
        self._scope.pop()
        self._defined = outer
        return node

    def _kind(self, node: ast.stmt) -> Kind:
        assert self._defined is not None
        if isinstance(node, ast.Return) and node in self._results:
            return "definition"
        if not isinstance(node, _ASSIGNMENTS):
            return "statement"
        types = (ast.Name, ast.Attribute) if self._scope[-1] == "__init__" else (ast.Name,)
        names = {ast.unparse(each) for each in ast.walk(node) if isinstance(each, types) and _is_stored(each)}
        is_new = not names <= self._defined
        self._defined |= names
        return "definition" if is_new else "statement"

    def _statement(self, node: ast.stmt) -> ast.AST:
        kind, text = self._kind(node), ast.unparse(node)
        self.generic_visit(node)
        if node in self._guarded:
            return node
        number = self._add(kind, node.lineno, f"delete `{text}`")
        return ast.If(_expression(f"not (_mutant_states[{number}] and _mutant_is_deleted({number}))"), [node], [])

    def _operands(self, node: ast.BoolOp) -> ast.expr:
        """Delete each operand of ``and`` or ``or``, by replacing it with the constant that has no effect."""
        neutral = isinstance(node.op, ast.And)
        node.values = [each if _is_default(each) else self._condition(each, neutral) for each in node.values]
        return node

    def _condition(self, node: ast.expr, *replacements: bool) -> ast.expr:
        line, text = node.lineno, ast.unparse(node)
        node = self._value(node)
        for replacement in replacements:
            number = self._add("condition", line, f"replace `{text}` by {replacement}")
            call = ast.Call(ast.Name("_mutant_condition"), [ast.Constant(number), node, ast.Constant(replacement)], [])
            node = ast.IfExp(_expression(f"_mutant_states[{number}]"), call, node)
        return node


def _is_stored(node: ast.AST) -> bool:
    return isinstance(node, ast.Name | ast.Attribute) and isinstance(node.ctx, ast.Store)


def _is_default(node: ast.expr) -> bool:
    """Return whether an operand is a value and no condition, as in ``names or []``."""
    return isinstance(node, ast.Constant | ast.List | ast.Tuple | ast.Dict | ast.JoinedStr)
