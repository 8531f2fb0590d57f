"""The errors of the libraries survive Celery's result backends and process pools, which pickle them."""

import inspect
import pickle
from collections.abc import Mapping
from typing import Any

import pytest

from quorate import optimistic, outbox, transactions
from quorate.errors import QuorateError

ERRORS = {
    f"{library.__name__}.{name}": kind
    for library in (optimistic, outbox, transactions)
    for name in library.__all__
    if isinstance(kind := getattr(library, name), type) and issubclass(kind, QuorateError)
}


def example(parameter: inspect.Parameter) -> Any:
    if parameter.annotation == Mapping[str, str]:
        return {"orders": "example"}
    return 1 if parameter.annotation in (int, float) else "example"


@pytest.mark.parametrize("kind", ERRORS.values(), ids=ERRORS)
def test_an_error_keeps_its_message_and_attributes(kind: type[QuorateError]) -> None:
    parameters = list(inspect.signature(kind.__init__).parameters.values())[1:]
    required = [each for each in parameters if each.default is each.empty and each.kind is not each.VAR_KEYWORD]
    error = kind(*map(example, required))
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), str(copy), vars(copy)) == (kind, str(error), vars(error))
    assert str(kind(*error.args)) == str(error), "Celery's JSON serializer rebuilds an error from its args"
