#compdef kubectl
# zsh completion for kubectl. Load it after compinit with: source <(kubectl completion zsh)

_kubectl() {
    local -a typed program lines candidates options
    local line directive=0
    # Variables and ~ are expanded in the earlier words, but commands in them never run.
    for line in "${(@Q)words[1,CURRENT-1]}"; do
        line=${line/#\~\//$HOME/}
        if [[ $line =~ '^([^$]*)[$][{]?([A-Za-z_][A-Za-z0-9_]*)[}]?(.*)$' ]]; then
            line=$match[1]${(P)match[2]}$match[3]
        fi
        typed+=("$line")
    done
    program=("$typed[1]")
    shift typed
    if [[ $typed[1] == kubectl ]]; then
        program+=(kubectl)
        shift typed
    fi
    lines=("${(@f)$("$program[@]" __complete "$typed[@]" "${(Q)PREFIX}" 2>/dev/null </dev/null)}")
    if [[ $lines[-1] == :<-> ]]; then
        directive=${lines[-1]#:}
        lines[-1]=()
    fi
    ((directive & 1)) && return 1
    [[ $PREFIX == -*=* ]] && compset -P 1 '*='

    if ((directive & 8)); then
        _files -g "*.(${(j:|:)lines})"
        return
    elif ((directive & 16)); then
        _files -/
        return
    fi
    for line in $lines; do
        line=${${line//\\/\\\\}//:/\\:}
        candidates+=("${line/$'\t'/:}")
    done
    ((directive & 2)) && options=(-S '')
    (($#candidates)) && _describe completions candidates "$options[@]" && return
    ((directive & 4)) && return 1
    _files
}

if [[ $funcstack[1] == _kubectl ]]; then
    _kubectl "$@"
else
    compdef _kubectl kubectl
fi
