"""Tests of the command of the Helm chart's pods."""
