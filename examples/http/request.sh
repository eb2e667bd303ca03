# The function that follow.sh and lock.sh use. It reads the ETag itself, because what curl's --etag-save writes after a
# 304 or a 404 depends on the version of curl.

# request CURL-ARGUMENTS...: sets status, etag and body. Without a complete response, status is "none".
request() {
  local response head
  response=$(tkv curl --include "$@") || { status=none etag= body=; return; }
  head=${response%%$'\r\n\r'*}
  body=${response#*$'\r\n\r'} body=${body#$'\n'}
  status=$(awk 'NR == 1 { print $2 }' <<<"$head")
  etag=$(tr -d '\r' <<<"$head" | awk 'tolower($1) == "etag:" { print $2 }')
}
