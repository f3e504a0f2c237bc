#!/bin/sh
# Stand-ins for apt, dpkg, DKMS and systemd in a machine of test_update.py, by the name that this is called with. Their
# state is in files in the machine's directory `host`. Their outputs are written from the programs' formats, not recorded.
host=${0%/bin/*}/host
lines() { while read -r line; do echo "$line"; done <"$host/$1"; }
hold() { while [ -s "$host/hold" ]; do /bin/sleep 0.05; done; }

install_packages() {
    echo "$*" >>"$host/installs"
    if [ -s "$host/fail" ]; then
        lines fail
        exit 100
    fi
    hold
    case $* in *linux-image*) echo 99.0-new >"$host/kernel" ;; esac
    : >"$host/pending"
    # The package's postinst restarts the agent.
    echo yes >/run/restart
    read -r agent </run/agent
    kill -TERM "$agent"
    while [ -s /run/restart ]; do /bin/sleep 0.05; done
}

case "${0##*/} $*" in
"boot "*)
    # The machine's first process. It ends with an agent that was not restarted, as after `reboot`.
    echo boot >>"$host/boots"
    : >"$host/kernel"
    while :; do
        "$@" &
        echo $! >/run/agent
        : >/run/restart
        wait $!
        [ -s /run/restart ] || exit 0
    done
    ;;
"apt-get update "* | "dpkg "*) ;;
"apt-get upgrade --simulate "*) lines pending ;;
"apt-get install "*--download-only*) ;;
"apt-get install "*) install_packages "$@" ;;
"linux-version list") lines kernel ;;
"linux-version sort "*) echo "$2" ;;
"dkms status") lines dkms ;;
"systemctl is-active "*) if [ -s /run/unit ]; then echo active; else echo inactive; fi ;;
"systemd-run "*)
    while [ "${1#--}" != "$1" ]; do shift; done
    echo active >/run/unit
    # shellcheck disable=SC2016
    /usr/bin/setsid /bin/sh -c ': >"$0"; "$@"; : >/run/unit' "/run/started-$$" "$@" >/dev/null 2>&1 &
    until [ -e "/run/started-$$" ]; do /bin/sleep 0.01; done
    ;;
*) exit 1 ;;
esac
