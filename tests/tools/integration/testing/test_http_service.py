"""The HTTP service that records an application's calls, and its faults."""

import httpx
import pytest
from tests.support.limits import TIMEOUT_S

from quorate.common.address import split_host_port
from quorate.faults.http_recorder import HttpCall, HttpRecorder, HttpResponse
from quorate.testing import RecordedHttpService
from quorate.testing.http import serving

pytestmark = pytest.mark.slow


def test_only_the_executed_calls_are_recorded(http_service: RecordedHttpService) -> None:
    http_service.respond("POST", "/charges", {"id": 7}, status=201)
    with httpx.Client(base_url=http_service.url, timeout=TIMEOUT_S) as client:
        with http_service.faults.error("POST", 503, path="/charges"):
            assert client.post("/charges").status_code == 503
        with http_service.faults.drop_request("PATCH"), pytest.raises(httpx.TransportError):
            client.patch("/charges/7")
        with http_service.faults.drop_response("POST"), pytest.raises(httpx.TransportError):
            client.post("/charges", content=iter([b"in ", b"chunks"]), headers={"Idempotency-Key": "a"})
        assert client.head("/").status_code == 200
        assert client.post("/charges?key=secret").json() == {"id": 7}
    assert [call for call in http_service.calls() if call.write] == [
        HttpCall("POST", "/charges", "a", b"in chunks", 201),
        HttpCall("POST", "/charges?key=secret", "", b"", 201),
    ]
    assert len(http_service.calls()) == 3
    assert http_service.requests()[-1].names == {"path": ["/charges"], "query": ["key"]}


def test_calls_are_forwarded_to_a_fake() -> None:
    fake = HttpRecorder()
    fake.respond("*", "*", HttpResponse(402, b"declined", {"Retry-After": "1"}))
    with serving(fake) as behind, serving(recorder := HttpRecorder(split_host_port(behind))) as address:
        response = httpx.put(f"http://{address}/a", content=b"b", timeout=TIMEOUT_S)
    assert (response.text, response.headers["retry-after"]) == ("declined", "1")
    assert recorder.calls == fake.calls == [HttpCall("PUT", "/a", "", b"b", 402)]
