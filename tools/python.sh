#!/bin/sh
# Runs Python with the given arguments: the one that PYTHON names, else the version in .python-version, else a newer
# python3.
read -r version <.python-version

is_usable() {
    "$1" -c "import sqlite3, ssl, sys, venv; sys.exit(sys.version_info < (${version%.*}, ${version#*.}))" \
        </dev/null >/dev/null 2>&1
}

needed="Python $version or later with the modules sqlite3, ssl and venv"
if [ -n "${PYTHON:-}" ]; then
    is_usable "$PYTHON" && exec "$PYTHON" "$@"
    echo "PYTHON=$PYTHON is missing, or is not $needed." >&2
    exit 1
fi
for python in "python$version" python3; do
    is_usable "$python" && exec "$python" "$@"
done
echo "twistedkv needs $needed. Get it with \`uv python install $version\` (https://docs.astral.sh/uv/), or set PYTHON." >&2
exit 1
