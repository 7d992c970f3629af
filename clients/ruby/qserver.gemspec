# frozen_string_literal: true

Gem::Specification.new do |spec|
  spec.name = "qserver"
  spec.version = "0.10.0"
  spec.summary = "Client, worker and ActiveJob adapter for the qserver message queue"
  spec.authors = ["qserver"] # RubyGems requires this field
  spec.required_ruby_version = ">= 3.0"
  spec.files = Dir.glob(%w[README.md qserver.gemspec lib/**/*.rb sig/*], base: __dir__)
  spec.bindir = "exe"
  spec.executables = ["qserver-worker"]
end
