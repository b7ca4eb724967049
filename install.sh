#!/bin/sh
# Installs Corten from the files that `cargo xtask package` makes.
set -eu

usage() {
    cat <<'END'
Usage: install.sh [--format deb|rpm|tar] [--prefix DIR] SOURCE [install [ARGUMENT...]]

  SOURCE          a directory or URL with the packages and their SHA256SUMS
  --format        the default is deb with apt, rpm with dnf, yum or zypper, and tar elsewhere
  --prefix DIR    unpack the tar archive there (default: /usr/local)
  install ...     afterwards run `corten install ...`, which starts a cluster as a service

Example: sudo sh install.sh target/packages install --tls-san k8s.example.com
Worker:  sudo CORTEN_URL=https://SERVER:6443 CORTEN_TOKEN=SECRET sh install.sh target/packages install
END
}

fail() {
    printf 'install.sh: %s\n' "$*" >&2
    exit 1
}

has() { command -v "$1" >/dev/null 2>&1; }

# Copies a file from the source into the working directory.
fetch() {
    case $source in
    http://* | https://*)
        if has curl; then
            curl --fail --silent --show-error --location --output "$work/$1" "$source/$1"
        elif has wget; then
            wget -q -O "$work/$1" "$source/$1"
        else
            fail "downloading needs curl or wget"
        fi
        ;;
    *) cp -- "${source#file://}/$1" "$work/$1" ;;
    esac || fail "cannot get $source/$1; nothing was installed"
}

default_format() {
    if [ -n "$prefix" ]; then
        echo tar
    elif has apt-get && has dpkg; then
        echo deb
    elif has dnf || has yum || has zypper; then
        echo rpm
    else
        echo tar
    fi
}

# Sets `file` to the one package in SHA256SUMS that fits this machine, fetches it and verifies it.
fetch_package() {
    case $(uname -sm) in
    "Linux x86_64") machine=x86_64 architecture=amd64 ;;
    "Linux aarch64") machine=aarch64 architecture=arm64 ;;
    *) fail "$(uname -sm) is not supported; Corten needs Linux on x86_64 or aarch64" ;;
    esac
    version='[0-9][0-9A-Za-z.+~-]*'
    case $format in
    deb) pattern="corten_${version}_$architecture\\.deb" ;;
    rpm) pattern="corten-$version\\.$machine\\.rpm" ;;
    tar) pattern="corten-$version-linux-$architecture\\.tar\\.gz" ;;
    esac
    fetch SHA256SUMS
    entry=$(tr -d '\r' <"$work/SHA256SUMS" | grep -E "^[0-9a-f]{64} [ *]$pattern\$") ||
        fail "$source/SHA256SUMS lists no $format package for $machine"
    [ "$(echo "$entry" | wc -l)" -eq 1 ] ||
        fail "$source/SHA256SUMS lists several $format packages for $machine; keep one version in a directory"
    file=${entry##*[ *]}
    fetch "$file"
    actual=$(sha256sum <"$work/$file")
    [ "${actual%% *}" = "${entry%% *}" ] ||
        fail "the checksum of $source/$file does not match SHA256SUMS; nothing was installed"
}

install_deb() {
    set -- install --yes --reinstall --no-remove --no-install-recommends "$work/$file"
    # A new machine has no package lists.
    apt-get --simulate "$@" >/dev/null 2>&1 || apt-get update
    # On Ubuntu, needrestart would restart the service, also while that runs this script.
    DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get "$@"
}

install_rpm() {
    set -- --upgrade --replacepkgs "$work/$file"
    # An upgrade that lacks no dependency needs only rpm. The others fail while a repository is out of reach, and skip
    # another build of the installed version.
    if rpm --query --quiet corten 2>/dev/null && rpm --test "$@" >/dev/null 2>&1; then
        rpm "$@"
    elif has dnf; then
        dnf install --assumeyes "$work/$file"
    elif has yum; then
        yum install --assumeyes "$work/$file"
    elif has zypper; then
        zypper --non-interactive install --no-force-resolution --allow-unsigned-rpm "$work/$file"
    else
        rpm "$@"
    fi
}

install_tar() {
    tar -xzof "$work/$file" -C "$work"
    unpacked=$work/${file%.tar.gz}
    # A running program cannot be overwritten, and one that does not run here must not replace it.
    cp "$unpacked/bin/corten" "$program.new"
    if ! "$program.new" --version >/dev/null; then
        rm -f "$program.new"
        fail "the program does not run on this machine; nothing was installed. $(cat "$unpacked/share/doc/corten/REQUIREMENTS")"
    fi
    cp -RPf "$unpacked/lib" "$unpacked/share" "$prefix/"
    mv -f "$program.new" "$program"
    if ! has kubectl && [ ! -e "$prefix/bin/kubectl" ] && [ ! -L "$prefix/bin/kubectl" ]; then
        ln -s corten "$prefix/bin/kubectl"
    fi
    if ! grep -qsF "$program" /etc/systemd/system/corten.service /etc/init.d/corten; then
        cat "$unpacked/share/doc/corten/REQUIREMENTS"
        echo "Corten is installed. To start a cluster as a service: sudo $program install"
    elif [ -n "${CORTEN_NO_RESTART:-}" ]; then
        : # The service itself runs this script, for `corten upgrade`.
    elif [ "$runs_install" = yes ]; then
        : # That restarts it, with the new settings.
    elif systemctl is-active --quiet corten 2>/dev/null || rc-service corten status >/dev/null 2>&1; then
        "$program" restart
    fi
}

main() {
    format='' prefix='' source=''
    while [ $# -gt 0 ]; do
        case $1 in
        -h | --help) usage && exit ;;
        --format=?*) format=${1#*=} ;;
        --prefix=?*) prefix=${1#*=} ;;
        --format | --prefix)
            [ -n "${2:-}" ] || fail "$1 needs a value"
            if [ "$1" = --format ]; then format=$2; else prefix=$2; fi
            shift
            ;;
        -*) fail "unknown option $1; flags of the cluster go after the word install (see --help)" ;;
        *)
            if [ -z "$source" ]; then
                source=${1%/}
            elif [ "$1" = install ]; then
                break
            else
                fail "unexpected argument $1 (see --help)"
            fi
            ;;
        esac
        shift
    done
    [ -n "$source" ] || fail "give the directory or URL that has the packages (see --help)"
    if [ $# -eq 0 ]; then runs_install=no; else runs_install=yes; fi
    has sha256sum || fail "verifying the package needs sha256sum"

    format=${format:-$(default_format)}
    case $format in
    deb | rpm)
        [ -z "$prefix" ] || fail "--prefix works only with --format tar"
        [ "$(id -u)" -eq 0 ] || fail "installing a package needs root; use sudo, or --prefix DIR"
        ;;
    tar) ;;
    *) fail "--format is deb, rpm or tar, not $format" ;;
    esac

    umask 022
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT TERM
    # apt reads the package as an unprivileged user.
    chmod 755 "$work"
    fetch_package

    if [ "$format" = tar ]; then
        prefix=${prefix:-/usr/local}
        { mkdir -p -- "$prefix/bin" && [ -w "$prefix/bin" ]; } ||
            fail "cannot write to $prefix/bin; use sudo, or another --prefix"
        prefix=$(CDPATH='' cd -- "$prefix" && pwd)
        program=$prefix/bin/corten
    else
        program=/usr/bin/corten
    fi
    # With `curl ... | sh`, standard input is this script.
    "install_$format" </dev/null

    first=$(command -v corten || true)
    if [ -n "$first" ] && [ "$(readlink -f "$first")" != "$(readlink -f "$program")" ]; then
        echo "install.sh: warning: the corten on PATH is $first, not $program" >&2
    fi
    [ $# -eq 0 ] || "$program" "$@"
}

# Called last, so that a script whose download was cut off does nothing.
main "$@"
