# frozen_string_literal: true

# Encodes each line of JSON on standard input for search_property_test.go.
require 'active_job'
require 'json'
require 'zlib'

class MailJob < ActiveJob::Base; end

$stdin.set_encoding('UTF-8').each_line do |line|
  value = JSON.parse(line, symbolize_names: true)
  bodies = {
    'json' => JSON.generate(value),
    'activejob' => JSON.generate(MailJob.new(value).serialize),
    'activejob keywords' => JSON.generate(MailJob.new(**value).serialize),
    'json in activejob' => JSON.generate(MailJob.new(JSON.generate(value)).serialize),
    'unread marshal' => Marshal.dump(value),
    'unread zlib' => Zlib::Deflate.deflate(Marshal.dump(value))
  }
  puts JSON.generate(bodies.transform_values { |body| [body].pack('m0') })
end
