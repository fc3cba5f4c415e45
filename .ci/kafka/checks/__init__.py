"""The checks of `.ci/kafka/run`."""
