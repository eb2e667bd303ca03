"""Finds corruption in the tables: changed or lost records, missing rows, and faults in data that is rarely read."""
