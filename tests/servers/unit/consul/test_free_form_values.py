"""A value that is stored as it arrives must be one that every member and client can decode again."""

import pytest
from tests.support.virtual_servers import VirtualServers

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("value", ["NaN", "1e999", "9" * 400, "[" * 200 + "]" * 200], ids=lambda value: value[:5])
def test_a_value_that_others_may_fail_to_decode_is_refused(value: str) -> None:
    body = '{"Node": "n", "Address": "a", "Check": {"Name": "c", "Definition": {"Header": VALUE}}}'
    with VirtualServers() as servers:
        assert servers.request(1, "PUT", "/v1/catalog/register", body.replace("VALUE", value)).status == 400
