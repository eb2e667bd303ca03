"""Programs for developers: generators of code and documentation, the fuzzer, and the steps of CI."""
