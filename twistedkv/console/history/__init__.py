"""Searches the history backwards, and recognises the deletions in it. The actions turn the results into answers."""
