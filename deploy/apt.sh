# Sourced by the scripts that download packages of a Debian release other than this machine's.

# foreign_apt FOLDER SUITE...: makes the folder, with lists of these suites, for `APT_CONFIG=FOLDER/conf apt-get`: as if
# nothing was installed here.
foreign_apt() {
    local folder=$1 suite
    shift
    mkdir "$folder" && : >"$folder/status" && : >"$folder/preferences" || return
    for suite in "$@"; do
        echo "deb [arch=amd64 lang=none signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian $suite main"
    done >"$folder/sources.list"
    # Of this machine's settings those for downloads, a proxy say; neither its sources nor its hooks.
    apt-config dump | grep '^Acquire::' | grep -v '^Acquire::IndexTargets' >"$folder/conf"
    cat >>"$folder/conf" <<END
Acquire::http::Timeout "20";
Acquire::Retries "1";
APT::Sandbox::User "root";
Dir::Cache "$folder";
Dir::State "$folder";
Dir::State::Status "$folder/status";
Dir::Etc::SourceList "$folder/sources.list";
Dir::Etc::Preferences "$folder/preferences";
Dir::Etc::SourceParts "/dev/null";
Dir::Etc::PreferencesParts "/dev/null";
Dir::Etc::Main "/dev/null";
Dir::Etc::Parts "/dev/null";
END
    APT_CONFIG=$folder/conf apt-get update -q --error-on=any
}
