"""Runs redis-py's JSON and search tests, from its source package, on the server at REDIS_URL.

usage: redis_py_suite.py [PYTEST_OPTION...]

Prints one `OUTCOME<tab>NAME<tab>DETAIL` line per test. The package is downloaded once.
"""

import contextlib
import os
import pathlib
import subprocess
import sys
import tempfile

import pytest
import redis

FILES = [
    f"{directory}/test_{family}.py"
    for directory in ("tests", "tests/test_asyncio")
    for family in ("json", "search")
]


def download_tests():
    """Returns a directory with the tests of the installed version, and without its library."""
    name = f"redis-{redis.__version__}"
    root = pathlib.Path(sys.prefix, name)
    if not root.exists():
        with tempfile.TemporaryDirectory(dir=sys.prefix) as scratch:
            pip = [sys.executable, "-m", "pip", "download", "--quiet", "--no-deps"]
            package = ["--no-binary=redis", f"redis=={redis.__version__}"]
            subprocess.run(pip + package, cwd=scratch, check=True)
            members = [f"{name}/tests", f"{name}/pyproject.toml"]
            subprocess.run(["tar", "xzf", f"{name}.tar.gz", *members], cwd=scratch, check=True)
            pathlib.Path(scratch, name).rename(root)
    return root


class Reporter:
    def __init__(self, output):
        self.output = output

    def pytest_runtest_logreport(self, report):
        if report.passed and report.when != "call":
            return
        # The synchronous and asynchronous forms of a test share a name, as do its parameters.
        path, *_, function = report.nodeid.partition("[")[0].split("::")
        family = pathlib.Path(path).stem.removeprefix("test_")
        detail = ""
        if report.skipped:
            detail = report.longrepr[2]
        elif report.failed:
            crash = report.longrepr.reprcrash
            detail = f"{report.nodeid}: {crash.message.splitlines()[0]}"
        print(report.outcome, f"{family} {function}", detail, sep="\t", file=self.output)


def main():
    os.chdir(download_tests())
    url = os.environ["REDIS_URL"]
    options = [f"--redis-url={url}", f"--redis-mod-url={url}", "-m", "not onlycluster"]
    options += ["--quiet", "--tb=line", "--disable-warnings", "-p", "no:cacheprovider"]
    reporter = Reporter(sys.stdout)
    with contextlib.redirect_stdout(sys.stderr):
        status = pytest.main([*options, *sys.argv[1:], *FILES], plugins=[reporter])
    sys.exit(0 if status == pytest.ExitCode.TESTS_FAILED else status)


if __name__ == "__main__":
    os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    os.environ["PYTEST_PLUGINS"] = "pytest_asyncio.plugin,pytest_timeout"
    main()
