# shellcheck shell=bash disable=SC2154 # `top` is the caller's
# Sourced after deploy/env.sh by tests/system/run and tests/pc/run, which share one virtual environment.

# Installs the Python packages, and puts them on the PATH.
python_environment() {
    local venv=$HOLDFAST_CACHE/web-tests/python wanted=$top/tests/system/requirements.txt
    mkdir -p "$HOLDFAST_CACHE/web-tests"
    (
        flock 8
        if ! cmp -s "$wanted" "$venv/.installed"; then
            /usr/bin/python3 -m venv --clear "$venv"
            "$venv/bin/pip" install --quiet --no-compile --requirement "$wanted" >&2
            cp "$wanted" "$venv/.installed"
        fi
    ) 8>>"$HOLDFAST_CACHE/web-tests/lock"
    export PATH=$venv/bin:$PATH:/usr/sbin PYTHONPYCACHEPREFIX=$HOLDFAST_CACHE/web-tests/bytecode
    # With that prefix and no cache, every process would compile even the standard library.
    unset PYTHONDONTWRITEBYTECODE
}

# Call it after the last download.
without_proxies() {
    unset http_proxy https_proxy all_proxy HTTP_PROXY HTTPS_PROXY ALL_PROXY REQUESTS_CA_BUNDLE CURL_CA_BUNDLE
}
