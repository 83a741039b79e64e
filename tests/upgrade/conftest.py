"""Settings that the upgrade tests share."""
import pytest

pytest.register_assert_rewrite("messages", "operations", "probe", "queue_probes", "topology_probes")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "long: runs only in `cargo xtask upgrade --all`")
