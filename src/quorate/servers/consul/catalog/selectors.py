"""The fields by which each type of response can be filtered, with the names that Consul accepts."""

from collections.abc import Mapping

from quorate.servers.consul.catalog.filters import FLAG, NUMBER, TEXT, Kind, ListOf, MapOf

_ADDRESSES = MapOf({"Address": TEXT, "Port": NUMBER})
_WEIGHTS = {"Passing": NUMBER, "Warning": NUMBER}
_CONNECT = {"Native": FLAG}
_PROXY = {
    "DestinationServiceName": TEXT,
    "DestinationServiceID": TEXT,
    "LocalServiceAddress": TEXT,
    "LocalServicePort": NUMBER,
    "LocalServiceSocketPath": TEXT,
    "Mode": TEXT,
    "Upstreams": ListOf(
        {
            "DestinationType": TEXT,
            "DestinationNamespace": TEXT,
            "DestinationName": TEXT,
            "Datacenter": TEXT,
            "LocalBindAddress": TEXT,
            "LocalBindPort": NUMBER,
            "MeshGateway": {"Mode": TEXT},
        }
    ),
    "MeshGateway": {"Mode": TEXT},
    "Expose": {
        "Checks": FLAG,
        "Paths": ListOf(
            {"ListenerPort": NUMBER, "Path": TEXT, "LocalPathPort": NUMBER, "Protocol": TEXT, "ParsedFromCheck": FLAG}
        ),
    },
}

NODE: Mapping[str, Kind] = {
    "ID": TEXT,
    "Node": TEXT,
    "Address": TEXT,
    "Datacenter": TEXT,
    "TaggedAddresses": MapOf(TEXT),
    "Meta": MapOf(TEXT),
    "PeerName": TEXT,
}
SERVICE: Mapping[str, Kind] = {
    "Kind": TEXT,
    "ID": TEXT,
    "Service": TEXT,
    "Tags": ListOf(TEXT),
    "Address": TEXT,
    "TaggedAddresses": _ADDRESSES,
    "Meta": MapOf(TEXT),
    "Port": NUMBER,
    "Weights": _WEIGHTS,
    "EnableTagOverride": FLAG,
    "Proxy": _PROXY,
    "Connect": _CONNECT,
    "SocketPath": TEXT,
    "PeerName": TEXT,
}
CHECK: Mapping[str, Kind] = {
    "Node": TEXT,
    "CheckID": TEXT,
    "Name": TEXT,
    "Status": TEXT,
    "Notes": TEXT,
    "Output": TEXT,
    "ServiceID": TEXT,
    "ServiceName": TEXT,
    "ServiceTags": ListOf(TEXT),
    "Type": TEXT,
    "ExposedPort": NUMBER,
    "PeerName": TEXT,
}
INSTANCE: Mapping[str, Kind] = {"Node": NODE, "Service": SERVICE, "Checks": ListOf(CHECK)}
"""An entry of ``/v1/health/service``."""
CATALOG_SERVICE: Mapping[str, Kind] = {
    "ID": TEXT,
    "Node": TEXT,
    "Address": TEXT,
    "Datacenter": TEXT,
    "TaggedAddresses": MapOf(TEXT),
    "NodeMeta": MapOf(TEXT),
    "ServiceKind": TEXT,
    "ServiceID": TEXT,
    "ServiceName": TEXT,
    "ServiceTags": ListOf(TEXT),
    "ServiceAddress": TEXT,
    "ServiceTaggedAddresses": _ADDRESSES,
    "ServiceWeights": _WEIGHTS,
    "ServiceMeta": MapOf(TEXT),
    "ServicePort": NUMBER,
    "ServiceEnableTagOverride": FLAG,
    "ServiceProxy": _PROXY,
    "ServiceConnect": _CONNECT,
    "ServiceSocketPath": TEXT,
    "PeerName": TEXT,
}
