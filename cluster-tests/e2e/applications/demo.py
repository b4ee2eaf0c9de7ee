"""`cargo xtask demo NAME`: feeds an application on three nodes, and opens its live page."""

import argparse
import itertools
import signal
import sys
import time
import webbrowser
from contextlib import suppress

from .deployment import NAMES, Deployment, play, rounds


def run(name: str, count: int, pause: float) -> bool:
    """Plays this many rounds, with a kill and an audit. Returns true if every view is equal."""
    print(f"Starting three nodes, and what else {name} needs")
    with Deployment([name], "--memory-bytes=1GB", "--segment-age=10s") as cluster:
        application, site = cluster.install(name), cluster.sites[name]
        workload = itertools.islice(rounds(name), count)
        play(application, next(workload))
        print(f"The page is at {site.url}, and the console at http://{cluster.nodes[0].http}/")
        print(f"For SQL: alluvium sql --addr {cluster.nodes[0].client}", flush=True)
        if sys.stdout.isatty():
            webbrowser.open(site.url)
        killed = None
        for number, actions in enumerate(workload, 2):
            time.sleep(pause)
            if number == min(20, count // 3 + 1):
                # The user may have killed a node already.
                if site.kill(leader := cluster.leader()):
                    killed = leader
                    print("The leader was killed with SIGKILL.", flush=True)
            elif killed and number == min(40, 2 * count // 3 + 1):
                site.start(killed)
                print("The killed node is back.", flush=True)
            play(application, actions)
        verdicts = {view: cluster.audit(view) for view in cluster.views(name)}
        for view, verdict in verdicts.items():
            print(f"AUDIT VIEW {view}: {', '.join(verdict)}")
        if sys.stdin.isatty():
            input("The workload has ended. Press Enter to stop the cluster and remove its data.")
        return all(verdict == {"equal"} for verdict in verdicts.values())


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo xtask demo", description=__doc__)
    parser.add_argument("name", choices=NAMES)
    parser.add_argument("--rounds", type=int, default=90, help="how many rounds to feed")
    parser.add_argument("--pause", type=float, default=1, help="the seconds between rounds")
    options = parser.parse_args()
    if options.rounds < 1 or options.pause < 0:
        parser.error("--rounds must be at least 1, and --pause at least 0")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt):
        if not run(options.name, options.rounds, options.pause):
            sys.exit("An audit has found a difference.")


if __name__ == "__main__":
    main()
