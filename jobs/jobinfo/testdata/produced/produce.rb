# frozen_string_literal: true

# Writes the Rails body in this directory: scripts/environments/run newest ruby produce.rb
require 'active_job'
require 'json'

class MailJob < ActiveJob::Base; end

mail = { html: '<p>Thank you for your order.</p>' * 100, ids: (4000...7000).to_a, to: "o'neil@example.com", password: 'hunter2' }
File.write("#{__dir__}/activejob-mail.txt", JSON.generate(MailJob.new(mail).serialize))
