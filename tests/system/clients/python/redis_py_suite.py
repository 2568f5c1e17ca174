"""Runs redis-py's JSON and search tests, from its source package, on the server at REDIS_URL.

usage: redis_py_suite.py [PYTEST_OPTION...]

Prints one `OUTCOME<tab>NAME<tab>DETAIL` line per test. The package is downloaded once.
NOT_RUN holds the names of tests to leave out, one per line; `*` is a wildcard.
"""

import contextlib
import fnmatch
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


def name_of(test):
    """The synchronous and asynchronous forms of a test share a name, as do its parameters."""
    path, *_, function = test.nodeid.partition("[")[0].split("::")
    return f"{pathlib.Path(path).stem.removeprefix('test_')} {function}"


class Plugin:
    def __init__(self, output):
        self.output = output

    def pytest_collection_modifyitems(self, items):
        for pattern in os.environ.get("NOT_RUN", "").splitlines():
            kept = [item for item in items if not fnmatch.fnmatch(name_of(item), pattern)]
            if len(kept) < len(items):
                print("omitted", pattern, "", sep="\t", file=self.output)
            items[:] = kept

    def pytest_runtest_logreport(self, report):
        if report.passed and report.when != "call":
            return
        detail = "" if report.passed else f"{report.nodeid}: {report.longreprtext[-300:]!r}"
        print(report.outcome, name_of(report), detail, sep="\t", file=self.output)


def main():
    os.chdir(download_tests())
    url = os.environ["REDIS_URL"]
    options = [f"--redis-url={url}", f"--redis-mod-url={url}", "-m", "not onlycluster"]
    options += ["--quiet", "--tb=native", "--disable-warnings", "-p", "no:cacheprovider"]
    plugin = Plugin(sys.stdout)
    with contextlib.redirect_stdout(sys.stderr):
        status = pytest.main([*options, *sys.argv[1:], *FILES], plugins=[plugin])
    sys.exit(0 if status == pytest.ExitCode.TESTS_FAILED else status)


if __name__ == "__main__":
    os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    os.environ["PYTEST_PLUGINS"] = "pytest_asyncio.plugin,pytest_timeout"
    main()
