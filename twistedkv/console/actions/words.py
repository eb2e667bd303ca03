def words_of(text: bytes) -> list[bytes]:
    return text.lower().split()


def matches(words: list[bytes], *texts: bytes) -> bool:
    return all(any(word in text.lower() for text in texts) for word in words)
