"""Base classes, sample trees and a model for the tests of the v2 store and its API."""
