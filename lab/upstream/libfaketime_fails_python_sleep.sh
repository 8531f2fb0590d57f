#!/usr/bin/env bash
# libfaketime: if it advances only the wall clock, Python's time.sleep raises an error.
#
# A test of leases wants a later date, but true timeouts. FAKETIME_DONT_FAKE_MONOTONIC=1 is the setting for that.
# With it, time.monotonic is unchanged and time.time is ahead, as expected. But time.sleep fails.
#
# Seen with Debian 12's libfaketime 0.9.10-2.1 and Python 3.11: "[Errno 22] Invalid argument".
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
apt-get download -qq libfaketime=0.9.10-2.1
dpkg -x libfaketime_*.deb .
program='
import sys, time
assert time.time() - float(sys.argv[1]) > 3e8 and time.monotonic() < 3e8
try:
    time.sleep(0.01)
except OSError as error:
    print(error)
'
library=$(echo "$folder"/usr/lib/*/faketime/libfaketimeMT.so.1)
seen=$(LD_PRELOAD=$library FAKETIME=+10y FAKETIME_DONT_FAKE_MONOTONIC=1 /usr/bin/python3 -c "$program" "$(date +%s)")
echo "$seen"
[ "$seen" = "[Errno 22] Invalid argument" ]
