# The application of rails_batch_test.go. Run as a program, it enqueues the import.
require "small_application"

ROWS = Integer(ENV.fetch("TEST_ROWS"))
STAGES = Integer(ENV.fetch("TEST_STAGES"))

def sql(statement) = ActiveRecord::Base.with_connection { |connection| connection.select_value(statement) }

# Of 100 rows, one always fails, and nine succeed at their second attempt.
class ImportRow < ActiveJob::Base
  queue_as :rows
  retry_on KeyError, wait: 0, attempts: 3

  def perform(row)
    sleep 0.02 until File.exist?("stage-#{row * STAGES / ROWS}")
    File.write("runs", ".", mode: "a")
    raise KeyError if row % 100 == 50 || ((row % 10).zero? && executions == 1)

    sql("INSERT OR IGNORE INTO imported VALUES (#{row})")
  end
end

class Report < ActiveJob::Base
  queue_as :reports

  def perform(event)
    counts = "#{batch.total_jobs} jobs, #{batch.completed_jobs} completed, #{batch.failed_jobs} failed"
    File.write("reports", "#{event}: #{counts}, #{sql("SELECT count(*) FROM imported")} rows\n", mode: "a")
  end
end

if $PROGRAM_NAME == __FILE__
  sql("CREATE TABLE imported (id INTEGER PRIMARY KEY)")
  Qserver::Batch.enqueue(on_success: Report.new("success"), on_failure: Report.new("failure")) do
    ROWS.times { |row| ImportRow.perform_later(row) }
  end
end
