"""Finds corruption in the tables: records that were changed or lost, missing rows, and what nobody reads."""
