function _twistedkvctl_completion
    env _TWISTEDKVCTL_COMPLETE=fish COMP_TEXT=(commandline -cp | string collect) twistedkvctl
    if test $status = 3
        set -l parts (commandline -ct | string unescape | string match -r -- '^(--[^=]*=|)(.*)')
        printf '%s\n' "$parts[2]"(__fish_complete_path "$parts[3]")
    end
end

complete --no-files --command twistedkvctl --command tkv --arguments '(_twistedkvctl_completion)'
