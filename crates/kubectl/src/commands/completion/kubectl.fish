# fish completion for kubectl. Load it with: kubectl completion fish | source

function __kubectl_candidates
    # Variables and ~ are expanded in the earlier words, but commands in them never run.
    set -l typed
    for word in (commandline -opc | string replace -r -- '^~/' '$$HOME/')
        if set -l parts (string match -r -- '^([^$]*)[$](\w+)(.*)$' $word)
            set -l name $parts[3]
            set word "$parts[2]$$name$parts[4]"
        end
        set -a typed $word
    end
    set -l token (commandline -ct)
    set -l current (string unescape -- "$token"; or echo "$token")
    set -l program $typed[1]
    set -e typed[1]
    if test "$typed[1]" = kubectl
        set -a program kubectl
        set -e typed[1]
    end
    set -l lines ($program __complete $typed "$current" 2>/dev/null </dev/null)
    string match -qr -- '^:[0-9]+$' "$lines[-1]"; or return
    set -l directive (string sub -s 2 -- $lines[-1])
    set -e lines[-1]
    test (math "bitand($directive, 1)") -ne 0; and return

    set -l flag (string match -r -- '^-[^=]*=' "$current")
    if test (math "bitand($directive, 24)") -ne 0
        set lines
    else if set -q lines[1]
        printf '%s\n' "$flag"$lines
        return
    end
    if test (math "bitand($directive, 4)") -eq 0
        printf '%s\n' "$flag"(__fish_complete_path (string replace -r -- '^-[^=]*=' '' "$current"))
    end
end

complete -c kubectl -e
complete -c kubectl -f -a '(__kubectl_candidates)'
