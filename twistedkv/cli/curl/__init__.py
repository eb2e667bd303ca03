"""``tkv curl``: runs curl with the server and the credentials that ``tkv`` has found."""
