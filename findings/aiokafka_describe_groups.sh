#!/usr/bin/env bash
# aiokafka: describe_consumer_groups fails or returns garbage for two or more groups, with any broker since Kafka 2.3.
#
# It sends DescribeGroups version 3 but decodes the response as version 2. In version 3 each group ends with four more
# bytes, its authorized operations, so everything after the first group is decoded at the wrong offset.
#
# Seen with aiokafka 0.14.0. Workaround: describe one group per call.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check aiokafka==0.14.0

"$folder/venv/bin/python" - <<'PYTHON'
from io import BytesIO

from aiokafka.protocol.admin import DescribeGroupsRequest_v3, DescribeGroupsResponse_v3

NOT_REQUESTED = -(1 << 31)


def read(state, kind):
    """Return the states of two groups, as aiokafka decodes them from a response that it encoded itself."""
    groups = [(0, name, state, kind, "", [], NOT_REQUESTED) for name in ("one", "two")]
    response = BytesIO(DescribeGroupsResponse_v3(0, groups).encode())
    try:
        return {group[1]: group[2] for group in DescribeGroupsRequest_v3.RESPONSE_TYPE.decode(response).groups}
    except ValueError as error:
        return error


for state, kind in (("Dead", ""), ("Empty", "consumer")):
    found = read(state, kind)
    print(f"expected {{'one': '{state}', 'two': '{state}'}}, found {found!r}")
    assert found != {"one": state, "two": state}
PYTHON
