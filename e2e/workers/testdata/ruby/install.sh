#!/bin/sh
# install.sh GEM installs the gem into GEM_HOME, and generates a Rails application.
set -eu
gem install --local --no-document --bindir "$GEM_HOME/bin" "$1"
rails new shop --api --minimal --no-skip-active-job --no-skip-bootsnap --skip-bundle --skip-git
cd shop
printf 'gem "%s"\n' railties activejob activerecord sqlite3 qserver >Gemfile
printf 'gem "%s", require: false\n' bootsnap puma >>Gemfile
sed -i 's/^end$/  config.active_job.queue_adapter = :qserver\nend/' config/environments/production.rb
sed -i 's/config.eager_load = true/config.eager_load = !ENV["TEST_LAZY_LOAD"]/' config/environments/production.rb
cp ../conformance_job.rb app/jobs
bundle install --local
# The first boot fills Bootsnap's cache and takes more than twice as long, so no test should wait for it.
RAILS_ENV=production DATABASE_URL=sqlite3::memory: bin/rails runner ActiveRecord::Base.connection
