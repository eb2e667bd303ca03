"""Models, sample files and test cases for storage. The cases are mixins, which each tier runs on its own database."""
