_driftless() {
    # COMP_WORDS splits at = and :, so this reads the line itself. The added dot keeps an empty last word.
    local words line=${COMP_LINE:0:COMP_POINT}
    IFS=$' \t' read -a words <<<"${line//[\"\']/}."
    local last=$((${#words[@]} - 1))
    words[last]=${words[last]%.}
    COMPREPLY=($("${1/#\~/$HOME}" __complete "${words[@]:1}" 2>/dev/null </dev/null))
    if [[ ${#COMPREPLY[@]} = 0 ]]; then
        _driftless_syntax "$@"
    elif [[ ${COMPREPLY[0]} = */ ]]; then
        compopt -o nospace 2>/dev/null
    fi
    return 0
}
