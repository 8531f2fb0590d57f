"""kazoo's own DIGEST-MD5 tests, unmodified, against a Quorate server."""

import sys
from collections.abc import Iterator
from types import SimpleNamespace

import pytest
from tests.servers.integration.zookeeper.sasl_ensemble import logins
from tests.support.ensembles import OURS

with pytest.MonkeyPatch.context() as loading:
    # This module starts Apache servers and needs extra packages for their key stores.
    loading.setitem(sys.modules, "kazoo.testing.common", SimpleNamespace(ZookeeperCluster=None))
    from kazoo.testing import harness
    from kazoo.tests.test_sasl import TestLegacySASLDigestAuthentication, TestSASLDigestAuthentication

__all__ = ["TestLegacySASLDigestAuthentication", "TestSASLDigestAuthentication"]

# Not in `make test`: on a busy machine kazoo may report a rejected login as a timeout, which fails these tests.
pytestmark = pytest.mark.soak


@pytest.fixture(scope="module", autouse=True)
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """A single server, because the tests allow an ensemble only 0.1 s to replicate a write."""
    with logins(OURS, tmp_path_factory.mktemp("kazoo"), {}) as ensemble, pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            harness, "get_global_cluster", lambda: [SimpleNamespace(address=ensemble.addresses, running=True)]
        )
        yield
