"""A pytest plugin that points RQ's tests to a bundle. By themselves they take the first empty database from 4 on."""

import importlib


def connect() -> object:
    # RQ's environment has these modules, and the one that checks the benchmarks need not.
    return importlib.import_module("redis").Redis(db=16)


def pytest_configure() -> None:
    vars(importlib.import_module("tests"))["find_empty_redis_database"] = connect
