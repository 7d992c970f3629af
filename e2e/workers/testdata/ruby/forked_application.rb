# The generated application, with connections that are open when the supervisor forks.
require_relative "shop/config/environment"
require_relative "actions"

def note(text) = File.write(ENV.fetch("TEST_LOG"), "#{text}\n", mode: "a")

class InsertJob < ApplicationJob
  queue_as :jobs

  def perform(body)
    ActiveRecord::Base.transaction do
      ActiveRecord::Base.connection.execute("INSERT INTO runs VALUES (1)")
      note "rows #{ActiveRecord::Base.connection.select_value("SELECT count(*) FROM runs")}"
      act(body)
    end
  end
end

unless ActiveRecord::Base.connection.table_exists?(:runs)
  ActiveRecord::Base.connection.execute("CREATE TABLE runs (n)")
  InsertJob.perform_later("boot")
end
ActiveSupport.on_load(:qserver_worker) { note "hook #{Process.pid}" }
