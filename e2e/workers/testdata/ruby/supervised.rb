# The handler of the supervisor's tests. Before the usual actions, it logs "process PID" and may do what the job's last word says.
require_relative "actions"

def note(text) = File.write(ENV.fetch("TEST_LOG"), "#{text}\n", mode: "a")

note "loaded once"

def work(job)
  note "process #{Process.pid}"
  note "queue #{job.queue}"
  case job.body[/\w*\z/]
  when "crash" then Process.kill("KILL", Process.pid)
  when "grow" then Thread.current[:ballast] = "x" * (150 << 20)
  when "orphan" then system("sleep 0.1 &")
  when "waitall" then Process.waitall
  when "enqueue" then Qserver::Client.new.enqueue("other", "job")
  when "program" then note "process #{spawn("sleep", "600")}"
  when "unkillable" then Thread.handle_interrupt(Object => :never) { act(job.body) }
  when "frozen" # native code that holds the global VM lock
    require "fiddle"
    act("freezing")
    Fiddle::Function.new(Fiddle::Handle::DEFAULT["system"], [Fiddle::TYPE_VOIDP], Fiddle::TYPE_INT, need_gvl: true).call("sleep 600")
  end
  act(job.body)
ensure
  note "ensure #{job.id}"
end
