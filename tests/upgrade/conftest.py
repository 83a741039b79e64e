"""Settings that the upgrade tests share."""
import pytest

pytest.register_assert_rewrite(
    "amqp10_probes", "change_probes", "messages", "mqtt_probes", "operations", "operator_probes", "probe", "queue_probes",
    "service_bus_probes", "stream_probes", "topology_probes")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "long: runs only in `cargo xtask upgrade --all`")
