#!/usr/bin/env bash
# mypyc 2.4.1 evaluates the bounds of a slice twice if the sliced object is a bytearray or a memoryview.
#
# Interpreted, and compiled for bytes, the bound is evaluated once. So a decoder that takes `buffer[: reader.length()]`
# consumes two lengths after compilation, without any warning.
#
# Output seen:
#   interpreted: bytes 1 bytearray 1 memoryview 1
#   compiled: bytes 1 bytearray 2 memoryview 2
#
# Requires Python 3.11 or newer with its headers, and a C compiler.
set -euo pipefail

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check mypy==2.4.1 setuptools==84.2.1

cat >sliced.py <<'END'
class Counter:
    def __init__(self) -> None:
        self.calls = 0

    def length(self) -> int:
        self.calls += 1
        return 2


def evaluations() -> str:
    of_bytes, of_array, of_view = Counter(), Counter(), Counter()
    data = b"abcd"
    assert data[: of_bytes.length()] == b"ab"
    assert bytearray(data)[: of_array.length()] == b"ab"
    assert memoryview(data)[: of_view.length()] == b"ab"
    return f"bytes {of_bytes.calls} bytearray {of_array.calls} memoryview {of_view.calls}"
END

show() { venv/bin/python -c "import sliced; print('$1:', sliced.evaluations())"; }
show interpreted | tee seen
MYPYC_OPT_LEVEL=0 venv/bin/mypyc sliced.py >build.log 2>&1 || { cat build.log; exit 1; }
show compiled | tee -a seen
diff - seen <<'END'
interpreted: bytes 1 bytearray 1 memoryview 1
compiled: bytes 1 bytearray 2 memoryview 2
END
