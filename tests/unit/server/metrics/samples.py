"""Reads the text that a member serves to Prometheus."""

from prometheus_client.parser import text_string_to_metric_families

from twistedkv.server.metrics.metrics import Metrics


def samples(metrics: Metrics) -> dict[tuple[str, tuple[tuple[str, str], ...]], float]:
    """The exposition parsed by prometheus-client, as a dictionary from name and labels to value."""
    return {
        (sample.name, tuple(sorted(sample.labels.items()))): sample.value
        for family in text_string_to_metric_families(metrics.exposition().decode())
        for sample in family.samples
    }
