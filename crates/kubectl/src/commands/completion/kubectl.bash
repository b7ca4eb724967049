# bash completion for kubectl. Load it with: source <(kubectl completion bash)
# For an alias k: complete -o default -F __start_kubectl k

# Splits the line before the cursor into `words`. COMP_WORDS will not do: it is also split at = and :.
__kubectl_split_line() {
    local line=${COMP_LINE:0:COMP_POINT} word='' quote='' is_started='' character index
    words=()
    for ((index = 0; index < ${#line}; index++)); do
        character=${line:index:1}
        if [[ $character == '\' && $quote != "'" ]]; then
            index=$((index + 1))
            word+=${line:index:1}
        elif [[ -n $quote ]]; then
            if [[ $character == "$quote" ]]; then quote=''; else word+=$character; fi
        elif [[ $character == [\"\'] ]]; then
            quote=$character
        elif [[ $character == [[:space:]] ]]; then
            [[ -n $is_started ]] && words+=("$word")
            word='' is_started=''
            continue
        else
            word+=$character
        fi
        is_started=1
    done
    words+=("$word")
}

__start_kubectl() {
    local -a words program candidates=()
    local line directive=0 index name
    COMPREPLY=()
    __kubectl_split_line
    local current=${words[${#words[@]} - 1]}
    # Variables and ~ are expanded in the earlier words, but commands in them never run.
    for ((index = 0; index < ${#words[@]} - 1; index++)); do
        line=${words[index]/#\~\//$HOME/}
        if [[ $line =~ ^([^$]*)\$\{?([A-Za-z_][A-Za-z0-9_]*)\}?(.*)$ ]]; then
            name=${BASH_REMATCH[2]}
            line=${BASH_REMATCH[1]}${!name-}${BASH_REMATCH[3]}
        fi
        words[index]=$line
    done
    read -r -a program <<<"${BASH_ALIASES[${words[0]}]-}"
    ((${#program[@]})) || program=("${words[0]}")

    while IFS= read -r line; do
        if [[ $line =~ ^:([0-9]+)$ ]]; then
            directive=${BASH_REMATCH[1]}
        elif [[ -n $line ]]; then
            candidates+=("$line")
        fi
    done < <(__kubectl_request "${program[@]}" "${words[@]:1}" 2>/dev/null </dev/null)
    ((directive & 1)) && return
    ((directive & 2)) && compopt -o nospace 2>/dev/null
    ((directive & 4)) && compopt +o default 2>/dev/null

    local value=$current
    [[ $current == -*=* ]] && value=${current#*=}
    if ((directive & 24)); then
        compopt -o filenames 2>/dev/null
        while IFS= read -r line; do
            if [[ -d ${line/#\~\//$HOME/} ]] || { ((directive & 8)) && [[ " ${candidates[*]-} " == *" ${line##*.} "* ]]; }; then
                COMPREPLY+=("$line")
            fi
        done < <(compgen -f -- "$value")
        return
    fi

    # Readline replaces only the text after the last : or =.
    local kept=''
    [[ $value == *:* && $COMP_WORDBREAKS == *:* ]] && kept=${value%:*}:
    [[ ${value#"$kept"} == *=* && $COMP_WORDBREAKS == *=* ]] && kept=${value%=*}=
    for line in ${candidates[@]+"${candidates[@]}"}; do
        [[ $line == "$value"* ]] || continue
        printf -v line %q "${line#"$kept"}"
        COMPREPLY+=("${line//\\,/,}")
    done
}

# Runs the program, which may be `corten kubectl` behind an alias, with the request before its arguments.
__kubectl_request() {
    local -a program=("$1")
    shift
    if [[ ${1-} == kubectl && $# -gt 1 ]]; then
        program+=("$1")
        shift
    fi
    "${program[@]}" __completeNoDesc "$@"
}

complete -o default -F __start_kubectl kubectl
