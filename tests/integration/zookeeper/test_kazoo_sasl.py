"""kazoo's own tests of logins by DIGEST-MD5, as its package has them. Only the servers are ours."""

import sys
from collections.abc import Iterator
from types import SimpleNamespace

import pytest
from tests.integration.zookeeper.test_sasl import logins
from tests.support.ensembles import OURS

with pytest.MonkeyPatch.context() as loading:
    # this module starts Apache's servers, and needs packages for their key stores
    loading.setitem(sys.modules, "kazoo.testing.common", SimpleNamespace(ZookeeperCluster=None))
    from kazoo.testing import harness
    from kazoo.tests.test_sasl import TestLegacySASLDigestAuthentication, TestSASLDigestAuthentication

__all__ = ["TestLegacySASLDigestAuthentication", "TestSASLDigestAuthentication"]

# Not in `make test`: on a busy machine kazoo may report a refused login as a timeout, which these tests do not allow.
pytestmark = pytest.mark.soak


@pytest.fixture(scope="module", autouse=True)
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """One server, because the tests give an ensemble only 0.1 s to copy a write."""
    with logins(OURS, tmp_path_factory.mktemp("kazoo"), {}) as ensemble, pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            harness, "get_global_cluster", lambda: [SimpleNamespace(address=ensemble.addresses, running=True)]
        )
        yield
