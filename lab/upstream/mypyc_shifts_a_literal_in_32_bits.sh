#!/usr/bin/env bash
# mypyc 2.4.1 compiles `1 << n` as a shift of a 32-bit C integer if n is an i64, although the result is an i64.
#
# So a bitmap with `1 << bit` gives wrong answers after compilation, without any warning. C does not define such a shift,
# so the wrong values can differ between compilers.
#
# Output seen on x86-64:
#   interpreted: 2147483648 4294967296 1099511627776
#   compiled: -2147483648 1 256
#
# Requires Python 3.11 or newer with its headers, and a C compiler.
set -euo pipefail

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check mypy==2.4.1 setuptools==84.2.1

cat >shifted.py <<'END'
from mypy_extensions import i64


def bit(number: i64) -> i64:
    return 1 << number
END

show() { venv/bin/python -c "import shifted; print('$1:', *map(shifted.bit, (31, 32, 40)))"; }
show interpreted | tee seen
MYPYC_OPT_LEVEL=0 venv/bin/mypyc shifted.py >build.log 2>&1 || { cat build.log; exit 1; }
show compiled | tee -a seen
diff - seen <<'END'
interpreted: 2147483648 4294967296 1099511627776
compiled: -2147483648 1 256
END
