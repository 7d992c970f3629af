# frozen_string_literal: true

module Qserver
  # Numbers by name that outlast a supervised process. The process reports each change to its Supervisor, and the
  # processes that are forked later inherit the supervisor's copy. The caller synchronizes its threads.
  module Handover
    @numbers = {}

    class << self
      # A proc that receives each change, as a text for apply.
      attr_writer :on_change

      def [](name) = @numbers[name]

      # The number may be nil.
      def []=(name, number)
        @on_change&.call("#{name} #{number}") unless number == @numbers[name]
        @numbers[name] = number
      end

      def apply(change)
        name, _, number = change.rpartition(" ")
        @numbers[name] = Integer(number, exception: false)
      end
    end
  end
  private_constant :Handover
end
