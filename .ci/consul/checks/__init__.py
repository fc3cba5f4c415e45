"""Checks of the Consul port with real tools."""
