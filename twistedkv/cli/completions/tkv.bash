_twistedkvctl_completion() {
    local found
    found=$(env _TWISTEDKVCTL_COMPLETE=bash COMP_TEXT="${COMP_LINE:0:COMP_POINT}" COMP_TAIL="$2" "$1")
    if [[ $? == 3 ]]; then
        compopt -o default
    elif [[ $found ]]; then
        mapfile -t COMPREPLY <<<"$found"
        # A key that ends with a slash is not complete.
        if [[ ${COMPREPLY[0]} == */ ]]; then compopt -o nospace; fi
    fi
}

complete -o nosort -F _twistedkvctl_completion twistedkvctl tkv
