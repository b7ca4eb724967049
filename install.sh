#!/bin/sh
# Installs Corten from the files that `cargo xtask package` and `cargo xtask release` make.
set -eu

# Signing fills these in. The script then installs only that version, and only with that key's signature.
release_key=''
release_version=''

usage() {
    cat <<'END'
Usage: install.sh [OPTION...] SOURCE [install [ARGUMENT...]]

  SOURCE          a directory or URL with the packages, SHA256SUMS and SHA256SUMS.minisig
  --key KEY       the minisign public key that must have signed them (default: that of this script's release)
  --version V     the version that they must have (default: that of this script's release)
  --unsigned      check no signature
  --format F      deb, rpm or tar; the default is deb with apt, rpm with dnf, yum or zypper, and tar elsewhere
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

is_url() { case $source in http://* | https://*) true ;; *) false ;; esac }

# Copies a file from the source into the working directory.
fetch() {
    if ! is_url; then
        cp -- "$source/$1" "$work/$1"
    elif has curl; then
        curl --fail --silent --show-error --location --output "$work/$1" "$source/$1"
    elif has wget; then
        wget -q -O "$work/$1" "$source/$1"
    else
        fail "downloading needs curl or wget"
    fi || fail "cannot get $source/$1${2:-}; nothing was installed"
}

# Prints $3 bytes of the file $1, from the offset $2.
bytes() { tail -c "+$(($2 + 1))" "$work/$1" | head -c "$3"; }
decimal() { od -An -v -tu1 | tr '\n' ' '; }
from_hex() { cut -d ' ' -f 1 | tr a-f A-F | basenc --decode --base16; }

# Verifies an Ed25519 signature as in RFC 8032, for machines without OpenSSL 3, such as a minimal Debian or Fedora.
# The arguments are the key A, the signature's halves R and S, and SHA-512(R, A, message), as decimal bytes.
# A number modulo p = 2^255 - 19 is a string of 16 digits in base 2^16, the lowest first.
verify_in_awk() {
    awk -v key="$1" -v r="$2" -v s="$3" -v hash="$4" '
    function carry(t,    pass, i, c, text) {
        for (pass = 0; pass < 3; pass++) for (i = 1; i <= 16; i++) {
            c = int(t[i] / 65536); t[i] -= c * 65536
            if (i < 16) t[i + 1] += c; else t[1] += 38 * c
        }
        for (i = 1; i <= 16; i++) text = text " " t[i]
        return text
    }
    # a + sign * b. Adding 8p keeps the digits positive.
    function add(a, sign, b,    t, u, i) {
        split(a, t); split(b, u)
        for (i = 1; i <= 16; i++) t[i] += sign * u[i] + 8 * P[i]
        return carry(t)
    }
    function mul(a, b,    t, u, v, i, j) {
        split(a, u); split(b, v)
        for (i = 1; i <= 16; i++) for (j = 1; j <= 16; j++) t[i + j - 1] += u[i] * v[j]
        for (i = 1; i < 16; i++) t[i] += 38 * t[i + 16]
        return carry(t)
    }
    function bit(value, n) { while (n-- > 0 && value) value = int(value / 2); return value % 2 }
    # a to the power of 2^n - k.
    function power(a, n, k,    result) {
        result = 1
        while (n--) {
            result = mul(result, result)
            if (!bit(k - 1, n)) result = mul(result, a)
        }
        return result
    }
    function divide(a, b) { return mul(a, power(b, 255, 21)) }
    # Puts the digits of the one representation below p into t.
    function reduce(a, t,    pass, i, u, borrow) {
        split(a, t)
        for (pass = 0; pass < 2; pass++) {
            borrow = 0
            for (i = 1; i <= 16; i++) { u[i] = t[i] - P[i] - borrow; borrow = u[i] < 0; u[i] += 65536 * borrow }
            if (!borrow) for (i = 1; i <= 16; i++) t[i] = u[i]
        }
    }
    function is_odd(a,    t) { reduce(a, t); return t[1] % 2 }
    function equal(a, b,    t, i) {
        reduce(add(a, -1, b), t)
        for (i = 1; i <= 16; i++) if (t[i] != 0) return 0
        return 1
    }
    # Sets q to the point that 32 bytes encode, or to its negative. Exits if they encode none.
    function decode(text, negate, q,    b, i, x, y, square) {
        if (split(text, b) != 32) exit 1
        for (i = 1; i <= 16; i++) y = y " " (b[2 * i - 1] + 256 * (i < 16 ? b[2 * i] : b[32] % 128))
        square = divide(add(mul(y, y), -1, 1), add(mul(D, mul(y, y)), 1, 1))
        x = power(square, 252, 2)
        if (!equal(mul(x, x), square)) x = mul(x, power(2, 253, 5))
        if (!equal(mul(x, x), square)) exit 1
        if (is_odd(x) != (int(b[32] / 128) + negate) % 2) x = add(0, -1, x)
        q["x"] = x; q["y"] = y; q["z"] = 1; q["t"] = mul(x, y)
    }
    function add_point(q, o,    a, b, c, d, e, f, g, h) {
        a = mul(add(q["y"], -1, q["x"]), add(o["y"], -1, o["x"]))
        b = mul(add(q["y"], 1, q["x"]), add(o["y"], 1, o["x"]))
        c = mul(mul(q["t"], o["t"]), add(D, 1, D))
        d = mul(q["z"], add(o["z"], 1, o["z"]))
        e = add(b, -1, a); f = add(d, -1, c); g = add(d, 1, c); h = add(b, 1, a)
        q["x"] = mul(e, f); q["y"] = mul(g, h); q["z"] = mul(f, g); q["t"] = mul(e, h)
    }
    BEGIN {
        for (n = 1; n <= 16; n++) { P[n] = 65535; base = base (n == 1 ? "88" : " 102") " 102" }
        P[1] = 65517; P[16] = 32767
        D = add(0, -1, divide("56129 1", "56130 1")) # -121665 / 121666
        if (split(s, S) != 32 || split(hash, H) != 64) exit 1
        # S must be below the order of the group, or a signature would have several forms.
        split("237 211 245 92 26 99 18 88 214 156 247 162 222 249 222 20", L); L[32] = 16
        for (n = 1; n <= 32; n++) is_below = (S[n] - L[n] - is_below < 0)
        if (!is_below) exit 1
        decode(base, 0, B); decode(key, 1, A); decode(r, 0, R)
        # S * B - H * A must be R.
        Q["x"] = 0; Q["y"] = 1; Q["z"] = 1; Q["t"] = 0
        for (n = 511; n >= 0; n--) {
            add_point(Q, Q)
            if (bit(S[int(n / 8) + 1], n % 8)) add_point(Q, B)
            if (bit(H[int(n / 8) + 1], n % 8)) add_point(Q, A)
        }
        exit !(!equal(Q["z"], 0) && equal(Q["x"], mul(R["x"], Q["z"])) && equal(Q["y"], mul(R["y"], Q["z"])))
    }'
}

# Whether `key` has signed SHA256SUMS. A minisign key and a signature are an algorithm (2 bytes), the key's ID (8),
# and Ed25519's own 32 or 64 bytes. The algorithm ED signs the file's BLAKE2b hash, and Ed the file itself.
is_signed() {
    echo "$key" | base64 -d >"$work/key" || return
    head -n 2 "$work/SHA256SUMS.minisig" | tail -n 1 | tr -d '\r' | base64 -d >"$work/signature" 2>/dev/null || return
    [ "$(wc -c <"$work/signature")" -eq 74 ] || return
    [ "$(bytes key 2 8 | decimal)" = "$(bytes signature 2 8 | decimal)" ] || return
    case $(bytes signature 0 2 | tr -d '\0') in
    ED) b2sum <"$work/SHA256SUMS" | from_hex >"$work/message" ;;
    Ed) cp "$work/SHA256SUMS" "$work/message" ;;
    *) false ;;
    esac || return

    { echo 302a300506032b6570032100 | from_hex && bytes key 10 32; } >"$work/key.der"
    if openssl pkeyutl -help 2>&1 | grep -q -e -rawin &&
        openssl pkey -pubin -inform DER -in "$work/key.der" -noout 2>/dev/null; then
        bytes signature 10 64 >"$work/signature.raw"
        openssl pkeyutl -verify -rawin -pubin -keyform DER -inkey "$work/key.der" \
            -sigfile "$work/signature.raw" -in "$work/message" >/dev/null 2>&1
    else
        has awk || fail "verifying the signature needs OpenSSL 3 or awk; install one of them"
        hash=$({ bytes signature 10 32 && bytes key 10 32 && cat "$work/message"; } | sha512sum | from_hex | decimal)
        verify_in_awk "$(bytes key 10 32 | decimal)" "$(bytes signature 10 32 | decimal)" \
            "$(bytes signature 42 32 | decimal)" "$hash"
    fi
}

fetch_checksums() {
    fetch SHA256SUMS
    if [ "$unsigned" = yes ]; then
        return
    elif [ -n "$key" ]; then
        for tool in b2sum base64 basenc od sha512sum; do
            has "$tool" || fail "verifying the signature needs $tool, from coreutils"
        done
        fetch SHA256SUMS.minisig ", the signature"
        is_signed ||
            fail "$source/SHA256SUMS is not signed by the key $key, or was changed afterwards; nothing was installed"
    elif is_url || [ -e "$source/SHA256SUMS.minisig" ]; then
        fail "this script has no key to verify $source with. Give the publisher's with --key, or give --unsigned"
    fi # Otherwise these are the user's own packages.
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

# Sets `entry` and `file` to the one package in SHA256SUMS that fits this machine.
find_package() {
    case $(uname -sm) in
    "Linux x86_64") machine=x86_64 architecture=amd64 ;;
    "Linux aarch64") machine=aarch64 architecture=arm64 ;;
    *) fail "$(uname -sm) is not supported; Corten needs Linux on x86_64 or aarch64" ;;
    esac
    any='[0-9][0-9A-Za-z.+~-]*'
    case $format in
    deb) pattern="corten_${any}_$architecture\\.deb" ;;
    rpm) pattern="corten-$any\\.$machine\\.rpm" ;;
    tar) pattern="corten-$any-linux-$architecture\\.tar\\.gz" ;;
    esac
    entry=$(tr -d '\r' <"$work/SHA256SUMS" | grep -E "^[0-9a-f]{64} [ *]$pattern\$") ||
        fail "$source/SHA256SUMS lists no $format package for $machine"
    [ "$(echo "$entry" | wc -l)" -eq 1 ] ||
        fail "$source/SHA256SUMS lists several $format packages for $machine; keep one version in a directory"
    file=${entry##*[ *]}
    [ -z "$version" ] || case $file in
    "corten_${version}_$architecture.deb" | "corten-$version-1.$machine.rpm") ;;
    "corten-$version-linux-$architecture.tar.gz") ;;
    *) fail "$source has $file, not version $version. If you want that, use its own install.sh, or --version" ;;
    esac
}

fetch_package() {
    find_package
    # The offline archive has only the tar archive, which must not hide a package's program.
    if [ -z "$given_format" ] && ! is_url && [ ! -e "$source/$file" ]; then
        [ ! -e /usr/bin/corten ] ||
            fail "Corten is installed as a package here, and $source lacks $file. Copy that file there from the release"
        format=tar
        find_package
    fi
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
    # The signature is that of SHA256SUMS. By default, RPM 6 refuses a package without one of its own.
    set -- --upgrade --replacepkgs --nosignature "$work/$file"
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

# Whether the machine has no such program, and the prefix no such file.
lacks() {
    ! (PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin && has "$1") && [ ! -L "$prefix/bin/$1" ] && [ ! -e "$prefix/bin/$1" ]
}

is_launcher() { grep -qs "^# Corten's launcher" "$prefix/bin/$1"; }

# Gives a machine without them the archive's nft and runc.
add_tools() {
    [ "$(id -u)" -eq 0 ] && [ -d "$prefix/lib/corten/tools" ] || return 0
    for tool in nft runc; do
        lacks "$tool" || is_launcher "$tool" || continue
        cp "$prefix/lib/corten/tools/launcher" "$unpacked/$tool"
        mv -f "$unpacked/$tool" "$prefix/bin/$tool"
        if "$prefix/bin/$tool" --version >/dev/null; then
            echo "$prefix/bin/$tool runs the archive's $tool, unless your distribution's is installed."
        else
            rm "$prefix/bin/$tool"
            echo "install.sh: warning: the archive's $tool does not run here; install your distribution's" >&2
        fi
    done
    # nft looks protocol names up.
    ! is_launcher nft || [ -e /etc/protocols ] || cp "$prefix/lib/corten/tools/protocols" /etc/protocols
}

install_tar() {
    # Beside its place, so that renaming installs it. A running program or library cannot be overwritten.
    rm -rf "$prefix/bin/".corten-install.*
    unpacked=$(mktemp -d "$prefix/bin/.corten-install.XXXXXX")
    tar --strip-components=1 -xzof "$work/$file" -C "$unpacked" ||
        fail "cannot unpack $file in $prefix/bin; nothing was installed"
    requirements=$(cat "$unpacked/share/doc/corten/REQUIREMENTS")
    "$unpacked/bin/corten" --version >/dev/null ||
        fail "the program does not run on this machine; nothing was installed. $requirements"
    sync -f "$unpacked" 2>/dev/null || true

    # From here on, an interruption would leave a mixture of two versions.
    trap '' HUP INT TERM
    [ ! -d "$unpacked/lib/corten/tools" ] || mv "$unpacked/lib/corten/tools" "$unpacked/tools"
    # Hard links need no more space, but need one file system.
    cp -RPfl "$unpacked/lib" "$unpacked/share" "$prefix/" 2>/dev/null || cp -RPf "$unpacked/lib" "$unpacked/share" "$prefix/" ||
        fail "cannot write to $prefix/lib and $prefix/share; the program was not installed"
    if [ -d "$unpacked/tools" ]; then
        [ ! -e "$prefix/lib/corten/tools" ] || mv "$prefix/lib/corten/tools" "$unpacked/earlier-tools"
        mv "$unpacked/tools" "$prefix/lib/corten/"
    fi
    mv -f "$unpacked/bin/corten" "$program"
    if lacks kubectl; then ln -s corten "$prefix/bin/kubectl"; fi
    add_tools
    trap 'exit 1' HUP INT TERM

    if ! grep -qsF "$program" /etc/systemd/system/corten.service /etc/init.d/corten; then
        echo "$requirements"
        echo "Corten is installed. To start a cluster as a service: sudo $program install"
    elif [ -n "${CORTEN_NO_RESTART:-}" ]; then
        : # The service itself runs this script, for `corten upgrade`.
    elif [ "$runs_install" = yes ]; then
        : # That restarts it, with the new settings.
    elif systemctl is-active --quiet corten 2>/dev/null || rc-service corten status >/dev/null 2>&1; then
        "$program" restart
    fi
}

set_option() {
    [ -n "$2" ] || fail "$1 needs a value"
    case $1 in
    --format) given_format=$2 ;;
    --prefix) prefix=$2 ;;
    # Also all of minisign.pub, in which the key is the last word.
    --key)
        given_key=$(printf %s "$2" | tr -s ' \r\n' '\n' | tail -n 1)
        [ -n "$given_key" ] || fail "--key needs a value"
        ;;
    # The packages' names have a tilde before a pre-release.
    --version) version=$(echo "${2#v}" | tr - '~') ;;
    esac
}

main() {
    given_format='' prefix='' source='' unpacked='' unsigned=no given_key='' version=$release_version
    while [ $# -gt 0 ]; do
        case $1 in
        -h | --help) usage && exit ;;
        --unsigned) unsigned=yes ;;
        --format=* | --prefix=* | --key=* | --version=*) set_option "${1%%=*}" "${1#*=}" ;;
        --format | --prefix | --key | --version)
            set_option "$1" "${2:-}"
            shift
            ;;
        -*) fail "unknown option $1; flags of the cluster go after the word install (see --help)" ;;
        *)
            if [ -z "$source" ]; then
                source=${1%/}
                source=${source#file://}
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
    [ -z "$given_key" ] || [ "$unsigned" = no ] || fail "give --key or --unsigned, not both"
    key=${given_key:-$release_key}
    [ -z "$key" ] || echo "$key" | grep -Eqx 'RW[A-Za-z0-9+/]{54}' ||
        fail "--key takes the second line of minisign.pub, which starts with RW"

    format=${given_format:-$(default_format)}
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
    trap 'rm -rf "$work" ${unpacked:+"$unpacked"}' EXIT
    trap 'exit 1' HUP INT TERM
    # apt reads the package as an unprivileged user.
    chmod 755 "$work"
    fetch_checksums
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
