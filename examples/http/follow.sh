#!/bin/bash
# Usage: bash follow.sh KEY FILE COMMAND...
#
# Keeps FILE equal to KEY, and runs COMMAND after each change. While the key is missing or the cluster is down, the file
# stays as it is. Needs request.sh in the same directory.

. "$(dirname "$0")/request.sh"
key=/kv/$1 file=$2
shift 2
known='"0"'
while true; do
  request --max-time 70 -H "If-None-Match: ${known:?}" "$key?wait=60s"
  case $status in
    200) known=$etag; printf '%s\n' "$body" >"$file.new" && mv "$file.new" "$file" && "$@" ;;
    404) known=$etag ;;
    304) ;;
    *) echo "$key: $status $body" >&2; sleep 1 ;;
  esac
done
