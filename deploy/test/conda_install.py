"""Installs a package of conda-forge into a new directory: conda_install.py DIRECTORY NAME=VERSION.

Debian 12 has no conda client, so this uses the conda project's library from PyPI.
"""

import asyncio
import os
import shutil
import sys
from pathlib import Path

import rattler


async def install(prefix: Path, package: str) -> None:
    """Replaces `prefix` with the package and its dependencies."""
    machine = rattler.VirtualPackage.detect()
    records = await rattler.solve(["conda-forge"], [package], virtual_packages=machine)
    shutil.rmtree(prefix, ignore_errors=True)
    await rattler.install(records, prefix, execute_link_scripts=False, show_progress=False)


if __name__ == "__main__":
    os.environ.setdefault("RATTLER_CACHE_DIR", str(Path(sys.prefix) / "cache"))
    asyncio.run(install(Path(sys.argv[1]), sys.argv[2]))
