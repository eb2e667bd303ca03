#compdef twistedkvctl tkv

_twistedkvctl_completion() {
    local found tab=$'\t'
    found=$(env _TWISTEDKVCTL_COMPLETE=zsh COMP_TEXT="${words[1,CURRENT]}" twistedkvctl)
    if (( $? == 3 )); then
        compset -P 1 '--*='
        _files
        return
    fi
    local -a lines=(${(f)found})
    local -a plain=(${lines:#*$tab*}) described=(${${(M)lines:#*$tab*}/$tab/:})
    _describe -V unsorted described
    compadd -V unsorted -- ${plain:#*/}
    compadd -V unsorted -S '' -- ${(M)plain:#*/}  # A key that ends with a slash is not complete.
    (( compstate[nmatches] ))
}

if [[ $zsh_eval_context[-1] == loadautofunc ]]; then
    _twistedkvctl_completion "$@"
else
    compdef _twistedkvctl_completion twistedkvctl tkv
fi
