# frozen_string_literal: true

# Describes the gem in the directory ARGV[0]. clientapi_test.go specifies the output.

GEM = ARGV.fetch(0)
LIB = File.join(GEM, "lib")
$LOAD_PATH.unshift(LIB)
require "logger"
require "rails"
require "active_job"

# Applications and copies of scripts/clients require these.
FILES = %w[qserver qserver/cli qserver/active_job_worker active_job/queue_adapters/qserver_adapter].freeze
INTERNAL = %i[Backoff Connection ErrorReport Heartbeat LeaseExtender Pool Protocol Railtie Runner Servers Slots].freeze

def say(symbol, prefix, *facts)
  facts.each { |fact| puts "#{symbol}\t#{prefix}#{fact}" }
end

def own?(method) = method.source_location&.first&.start_with?(LIB)

def describe_method(symbol, method)
  say(symbol, "", "exists")
  method.parameters.each_with_index do |(kind, name), i|
    case kind
    when :req then say(symbol, "", "#{i}:positional", "!requires:#{i}")
    when :opt then say(symbol, "", "#{i}:positional")
    when :keyreq then say(symbol, "", "#{name}:", "!requires:#{name}:")
    when :key then say(symbol, "", "#{name}:")
    when :rest then say(symbol, "", "*")
    when :keyrest then say(symbol, "", "**")
    end
  end
end

def describe(mod)
  say(mod, "is:", *mod.ancestors.grep(Class).filter_map(&:name), mod.class)
  say(mod, "member:", *mod.members) if mod < Struct
  mod.singleton_methods.map { mod.method(_1) }.select { own?(_1) }.each { describe_method("#{mod}.#{_1.name}", _1) }
  names = mod.public_instance_methods + (mod.is_a?(Class) ? [:initialize] : [])
  names.map { mod.instance_method(_1) }.select { own?(_1) }.each { describe_method("#{mod}##{_1.name}", _1) }
end

FILES.each { |file| require File.join(LIB, file) }
adapter = ActiveJob::QueueAdapters::QserverAdapter
public_constants = (Qserver.constants - INTERNAL).map { Qserver.const_get(_1) }.grep(Module)
[*public_constants, adapter, adapter::Config].each { describe(_1) }
describe_method("Qserver::Client#enqueue options", Qserver::Protocol.method(:enqueue))
say("Rails configuration", "", "config.qserver") if Qserver::Railtie.config.qserver.is_a?(adapter::Config)

spec = Dir.chdir(GEM) { Gem::Specification.load("qserver.gemspec") }
say("qserver.gemspec", "", "name:#{spec.name}", "!requires:ruby#{spec.required_ruby_version}")
say("qserver.gemspec", "!requires:", *spec.runtime_dependencies.map(&:name))
say("qserver.gemspec", "executable:", *spec.executables)
