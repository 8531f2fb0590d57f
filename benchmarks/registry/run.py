"""Compare both builds of the service registry with Consul and with a Eureka server.

All child processes are stopped on exit or interrupt.
"""

from tests.support.consul import why_no_consul
from tests.support.eureka import why_no_eureka

from benchmarks.comparison import ORIGINAL, Comparison, Section, options
from benchmarks.registry import agents, sections
from benchmarks.registry.servers import CONSUL, EUREKA

SECTIONS = {
    "consul": (sections.consul, Section(CONSUL)),
    "eureka": (sections.eureka, Section(EUREKA)),
    "eureka-in-consul": (sections.eureka_in_consul, Section(EUREKA)),
    "agents": (agents.compare, Section(CONSUL)),
}


def main() -> int:
    parser = options("registry", __doc__, SECTIONS, seconds=1.0)
    parser.add_argument("--warm-up", type=float, default=20, help="seconds of warm-up for each of Eureka's loads")
    comparison = Comparison(parser)
    if ORIGINAL in comparison.kinds and (reason := why_no_consul() or why_no_eureka()):
        parser.error(reason)
    return comparison.run("registry", SECTIONS, comparison)
