# frozen_string_literal: true

require "active_support/core_ext/hash/keys"
require "erb"
require "yaml"
require_relative "errors"

module Qserver
  # A YAML file of a Rails application, with ERB and aliases. Its errors and warnings start with the file's name.
  class ConfigFile
    # The file's top level, with symbols as keys.
    attr_reader :content

    # A relative path starts at the application's root. The block receives warnings. An optional file is empty if it is
    # missing.
    def initialize(path, optional: false, &log)
      @path = ::Rails.root.join(path)
      @log = log
      @content = optional && !@path.exist? ? {} : mapping(parse, "the top level").deep_symbolize_keys
    end

    # Returns the section of the current environment, or nil.
    def section = content[::Rails.env.to_sym]&.then { |value| mapping(value, ::Rails.env) }

    # Returns the value as a hash. A key without a value counts as an empty one.
    def mapping(value, place)
      return value.to_h if value.nil? || value.is_a?(Hash)

      invalid("#{place}: expected keys with values, not #{value.inspect[0, 60]}")
    end

    # Returns the value as an integer. ERB within quotes yields a string.
    def integer(value, place, min: nil)
      number = Integer(value.to_s, 10, exception: false)
      return number if number && (min.nil? || number >= min)

      invalid("#{place}: expected an integer#{" of at least #{min}" if min}, not #{value.inspect}")
    end

    # Only warns, because Solid Queue and Sidekiq also start with keys that they do not know.
    def check_keys(hash, known, place = nil)
      (hash.keys - known).each { |key| warn([*place, "the key #{key} is not supported, and has no effect"].join(": ")) }
    end

    def warn(text) = @log&.call("#{self}: #{text}")
    def invalid(text) = raise(ArgumentError, "#{self}: #{text}")
    def to_s = @path.to_s.delete_prefix("#{::Rails.root}/")

    private

    def parse
      YAML.safe_load(render(read), permitted_classes: [Symbol, Date, Time], aliases: true)
    rescue Psych::SyntaxError => e
      hint = '; put * in quotes, as in "*"' if e.context&.include?("alias")
      invalid("line #{e.line}: invalid YAML: #{e.problem} #{e.context}#{hint}")
    rescue Psych::Exception => e
      invalid("invalid YAML: #{e.message}")
    end

    def read
      text = File.read(@path, mode: "rb:bom|utf-8").scrub.encode(Encoding::UTF_8, universal_newline: true)
      # YAML would take a non-breaking space as part of a key.
      line = text.lines.index { |candidate| candidate.match?(/\A[ -]*(:?\w+:)?\u00a0/) }
      line ? invalid("line #{line + 1}: expected ordinary spaces, not non-breaking ones") : text
    rescue SystemCallError => e
      invalid("cannot read it: #{e.class.new.message}")
    end

    def render(text)
      ERB.new(text, trim_mode: "-").tap { |erb| erb.filename = @path.to_s }.result
    rescue StandardError, ScriptError => e
      raise ERBError, "#{self}: its ERB failed: #{e.class}: #{e.message}"
    end
  end
end
