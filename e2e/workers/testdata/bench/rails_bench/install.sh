#!/bin/sh
# install.sh GEM installs the gem into GEM_HOME.
set -eu
gem install --local --no-document --bindir "$GEM_HOME/bin" "$1"
