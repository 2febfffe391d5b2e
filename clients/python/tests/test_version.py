"""The version of the package."""

from importlib.metadata import version

import quorate_kv


def test_the_version_is_that_of_the_installed_package() -> None:
    assert quorate_kv.__version__ == version("quorate-kv")
