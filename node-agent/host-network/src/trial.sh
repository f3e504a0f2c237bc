#!/bin/sh
# Applies a change of the host's network, and undoes it unless it is confirmed within SECONDS. It needs no agent.
# Usage: DIRECTORY/trial.sh SECONDS
#
# Input, in DIRECTORY:
#   trial/, permanent/   file trees, for the time of the trial (only /run) and after the confirmation
#   apply.sh, undo.sh    commands that run while systemd-networkd is stopped
#   adopted              the interfaces that are taken over
#   backup, obsolete     the paths to back up and to delete at the confirmation
#   verdict              a symbolic link to "confirm" or "rollback". Whoever creates it first decides.
# Output: started, deadline (in seconds of uptime), result ("confirmed" or "rolled-back"), and log.
# If the script is killed, it continues at its next start.
PATH=$PATH:/usr/sbin:/usr/bin:/sbin:/bin
cd "${0%/*}" || exit 0
[ ! -e result ] || exit 0
umask 022
exec >>log 2>&1
trap 'exit 1' TERM INT HUP

now() { cut -d . -f 1 /proc/uptime; }
publish() { echo "$2" >"$1.new" && mv "$1.new" "$1"; }
paths() { find "$1" -type f -printf '/%P\n'; }
roll_back_because() { ! ln -sT rollback verdict 2>/dev/null || echo "$1"; }
stop_networkd() { systemctl --quiet stop systemd-networkd.socket systemd-networkd.service; }

start_networkd() {
    systemctl reset-failed systemd-networkd.service 2>/dev/null
    systemctl start systemd-networkd.service
}

remove_trial_files() {
    paths trial | while read -r path; do
        rm -f "$path"
        case $path in /run/systemd/network/*.d/*) rmdir "${path%/*}" 2>/dev/null ;; esac
    done
}

# DHCP clients remove their name servers when they end, and networkd writes none.
keep_name_servers() {
    [ ! -e resolv.conf ] || cmp -s resolv.conf /etc/resolv.conf || cat resolv.conf >/etc/resolv.conf
}

apply() {
    ! systemctl --quiet is-active systemd-networkd.service || : >networkd-ran
    [ -L /etc/resolv.conf ] || [ ! -f /etc/resolv.conf ] || cp /etc/resolv.conf resolv.conf
    while read -r name; do
        for key in accept_ra addr_gen_mode disable_ipv6; do grep -Hs . "/proc/sys/net/ipv6/conf/$name/$key"; done
    done <adopted >sysctls
    # The answer to the request must leave first.
    sleep 1
    : >touched
    paths trial | while read -r path; do install -D -m 644 "trial$path" "$path" || exit 1; done &&
        stop_networkd && timeout 90 sh apply.sh && keep_name_servers && start_networkd
}

undo() {
    [ -e touched ] || return 0
    stop_networkd
    remove_trial_files
    while IFS=: read -r file value; do echo "$value" >"$file"; done <sysctls
    sh undo.sh
    [ ! -e networkd-ran ] || start_networkd
}

# The name under which a file is written before it replaces its target. No network manager reads hidden files.
staged() { echo "${1%/*}/.${1##*/}.new"; }

# Half of the files may be no network at all. So once $journal/targets exists, the next boot finishes the renames.
journal=/etc/holdfast/network-commit
unit=/etc/systemd/system/holdfast-network-commit.service
wanted=/etc/systemd/system/sysinit.target.wants/${unit##*/}

write_journal() {
    cat >"$journal/finish.sh" <<EOF || return 1
cd $journal || exit 1
while read -r target; do
    new=\${target%/*}/.\${target##*/}.new
    [ ! -e "\$new" ] || mv "\$new" "\$target" || exit 1
    sync "\${target%/*}"
done <targets
xargs -r rm -f <obsolete
[ ! -s obsolete ] || sync /etc/systemd/network
rm targets && sync .
rm -rf $wanted $unit $journal
EOF
    cat >"$unit" <<EOF || return 1
[Unit]
Description=Finish a confirmed Holdfast network change
DefaultDependencies=no
ConditionPathExists=$journal/targets
After=systemd-remount-fs.service
Wants=network-pre.target
Before=network-pre.target systemd-networkd.service networking.service NetworkManager.service

[Service]
Type=oneshot
ExecStart=/bin/sh $journal/finish.sh
EOF
    ln -sfT "$unit" "$wanted" && cp obsolete "$journal/obsolete" &&
        find "$saved" "$journal" /etc/systemd ! -type l -exec sync {} + && sync /etc/holdfast /etc &&
        mv "$journal/targets.new" "$journal/targets"
}

# Whatever can fail on a full disk comes before the first rename.
prepare_commit() {
    saved=/var/backups/holdfast/network-$(date +%Y%m%d-%H%M%S)
    install -d -m 700 "$saved" || return 1
    while read -r path; do
        [ ! -e "$path" ] || install -D -m "$(stat -Lc %a "$path")" "$path" "$saved$path" || return 1
    done <backup
    mkdir -p "$journal" "${wanted%/*}" || return 1
    paths permanent | while read -r path; do
        target=$(readlink -m "$path")
        install -D -m "$(stat -c %a "$target" 2>/dev/null || echo 644)" "permanent$path" "$(staged "$target")" || exit 1
        sync "$(staged "$target")" "${target%/*}" && echo "$target" || exit 1
    done >"$journal/targets.new" || return 1
    systemctl --quiet enable systemd-networkd.service && write_journal || return 1
    : >prepared
    echo "The previous files are in $saved."
}

commit() {
    if [ ! -e prepared ] && [ ! -e "$journal/targets" ] && ! prepare_commit; then
        rm -rf "$wanted" "$unit" "$journal"
        return 1
    fi
    # There is no way back from here. After a failure, systemd starts this script again.
    [ ! -e "$journal/targets" ] || { sync "$journal" && sh "$journal/finish.sh"; } || exit 1
    remove_trial_files
}

if [ ! -e started ]; then
    : >started
    apply || roll_back_because "The change could not be applied."
    publish deadline $(($(now) + $1))
fi
[ -e deadline ] || roll_back_because "The change was interrupted."
until [ -L verdict ]; do
    [ "$(now)" -lt "$(cat deadline)" ] || roll_back_because "The change was not confirmed within $1 s."
    sleep 0.25
done
if [ "$(readlink verdict)" = confirm ] && commit; then
    publish result confirmed
else
    undo
    publish result rolled-back
fi
