_driftless() {
    local -a names
    names=(${(f)"$(${~words[1]} __complete "${(@Q)words[2,CURRENT-1]}" "$PREFIX" 2>/dev/null </dev/null)"})
    if (( ! $#names )); then
        _driftless_syntax "$@"
    elif [[ $names[1] = */ ]]; then
        compadd -S '' -a names
    else
        compadd -a names
    fi
}
