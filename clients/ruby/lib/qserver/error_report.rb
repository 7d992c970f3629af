# frozen_string_literal: true

module Qserver
  # Passes the errors that Rails' executor does not see to Rails.error, if the application has it.
  module ErrorReport
    def self.call(error, **context)
      return unless defined?(::Rails.error) && ::Rails.application

      error.set_backtrace(caller) unless error.backtrace
      ::Rails.error.report(error, handled: false, context: context)
    rescue StandardError => e
      warn "qserver: cannot report #{error.class} to Rails.error: #{e.message}"
    end
  end
end
