#!/bin/sh
# Runs a supported Python with the given arguments: the one that PYTHON names, or else the best on this machine.
# If there is none, it says how to install one.

# Whether $1 can run twistedkv, and the Python expression $2 is true there.
is_usable() {
    "$1" -c "import sqlite3, ssl, sys, venv; sys.exit(not (sys.version_info >= (3, 11) and ${2:-True}))" \
        </dev/null >/dev/null 2>&1
}

is_installed() {
    command -v "$1" >/dev/null
}

candidates() {
    # Prefer the distribution's interpreter: it is built with profile-guided optimisation, which not every build is.
    # Without it the server needs a fifth more CPU.
    printf '%s\n' /usr/bin/python3 python3.11 python3 python3.12 python3.13 python3.14 python
    # pyenv and uv also have versions that are not on the PATH.
    printf '%s\n' "${PYENV_ROOT:-$HOME/.pyenv}"/versions/*/bin/python3
    directory=$(uv --color=never python dir 2>/dev/null) && printf '%s\n' "$directory"/cpython-*/bin/python3
}

# Print the first usable candidate for which the expression $1 is true.
first_with() {
    while IFS= read -r candidate; do
        is_usable "$candidate" "$1" && command -v "$candidate" && return
    done <<END
$(candidates)
END
    return 1
}

install_command() {
    [ "$(id -u)" = 0 ] && sudo= || sudo="sudo "
    if is_installed uv; then
        echo "uv python install 3.14"
    elif apt-cache show python3-venv 2>/dev/null | grep -qE '^Version: 3\.([0-9]|10)\.'; then
        # This distribution's Python is too old. Ubuntu has a third-party repository with newer ones.
        grep -qs ubuntu /etc/os-release &&
            echo "${sudo}add-apt-repository ppa:deadsnakes/ppa && ${sudo}apt install python3.11-venv"
    elif is_installed apt; then
        echo "${sudo}apt update && ${sudo}apt install python3-venv"
    elif is_installed dnf; then
        echo "${sudo}dnf install python3.12"
    elif is_installed apk; then
        echo "${sudo}apk add python3"
    else
        is_installed brew && echo "brew install python@3.14"
    fi
}

needed="Python 3.11 or later with the modules sqlite3, ssl and venv"
if [ -n "${PYTHON:-}" ]; then
    is_usable "$PYTHON" && exec "$PYTHON" "$@"
    is_installed "$PYTHON" && problem="is not $needed" || problem="was not found"
    echo "PYTHON=$PYTHON $problem. Choose another interpreter, or leave PYTHON unset." >&2
    exit 1
fi

# ensurepip is the surest way to get pip. A version after 3.14 may lack wheels of the pinned dependencies.
has_ensurepip='__import__("ensurepip")'
is_tested='sys.version_info < (3, 15)'
for condition in "$has_ensurepip and $is_tested" "$has_ensurepip" "$is_tested" True; do
    python=$(first_with "$condition") && exec "$python" "$@"
done

exec >&2
echo "twistedkv needs $needed, but none was found."
if command=$(install_command); then
    printf 'To install it, run:\n\n    %s\n\n' "$command"
else
    echo "Install it with your package manager, or with uv: https://docs.astral.sh/uv/guides/install-python/"
fi
echo "If you already have one, add PYTHON=/path/to/python to the make command."
exit 1
