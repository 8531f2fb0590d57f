"""Compare Quorate with Apache ZooKeeper. Print the medians as tables, and save the samples as JSON in build/.

``--write`` updates docs/benchmarks/zookeeper.md. All child processes are stopped on exit or interrupt.
"""

import argparse
import contextlib
import json
import os
import resource
import signal
import sys
import time

from benchmarks import report
from benchmarks.zookeeper import generator, parts, tables

RESULTS = generator.ROOT / "build" / "zookeeper-benchmarks.json"


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.zookeeper.run", description=__doc__)
    parser.add_argument("--parts", default=",".join(parts.PARTS), help="any of %(default)s")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=3.0, help="measured duration of each load")
    parser.add_argument(
        "--warm-up", type=float, default=parts.WARM_UP_SECONDS, help="the most seconds of warm-up per JVM"
    )
    parser.add_argument("--nodes", default="100000", help="comma-separated znode counts")
    parser.add_argument("--quick", action="store_true", help="one round, one second, fewer loads")
    arguments = report.parse(parser)
    if arguments.quick:
        arguments.rounds, arguments.seconds, arguments.warm_up = 1, 1.0, 1.0
    for number in (signal.SIGINT, signal.SIGTERM):  # A shell starts background jobs with SIGINT ignored.
        signal.signal(number, signal.default_int_handler)
    wanted = arguments.parts.split(",")
    if unknown := [name for name in wanted if name not in parts.PARTS]:
        parser.error(f"unknown part {unknown[0]}: expected any of {', '.join(parts.PARTS)}")
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))  # The servers inherit this limit.
    cores = os.cpu_count() or 1
    machine = f"{report.machine()}; {arguments.rounds} rounds of {arguments.seconds:g} s. Java has its default options."
    samples: list[parts.Sample] = []
    status = 0
    stack = contextlib.ExitStack()
    warm = parts.WarmEnsembles(stack, arguments.warm_up)
    try:
        generator.build()
        for name in wanted:
            started = time.monotonic()
            for sample in parts.PARTS[name](arguments, warm):
                if "other_cpu" in sample.figures:
                    sample.figures["other_share"] = sample.figures["other_cpu"] / sample.figures["seconds"] / cores
                samples.append(sample)
                print(f"# {sample.part} {sample.case} {sample.kind} {sample.figures}", file=sys.stderr, flush=True)
            print(f"# {name}: {time.monotonic() - started:.0f} s", file=sys.stderr, flush=True)
    except generator.LoadError as error:
        print(f"benchmarks: {error}; keeping the samples so far", file=sys.stderr)
        status = 1
    except KeyboardInterrupt:
        print("benchmarks: interrupted; keeping the samples so far", file=sys.stderr)
        status = 130
    finally:
        stack.close()
    samples += warm.samples
    RESULTS.write_text(json.dumps({"machine": machine, "samples": [sample._asdict() for sample in samples]}, indent=1))
    text = f"{machine}\n\n{tables.tables(samples)}"
    print(text)
    if arguments.write and status == 0:
        report.write("zookeeper", f"{machine}\n\n{tables.tables(tables.for_page(samples))}", tables.plot(samples))
    return status


if __name__ == "__main__":
    sys.exit(main())
