# What a job does: see ../../doc.go.
require "digest"

def act(body, details = nil, job = nil)
  hash = Digest::SHA256.hexdigest(body)
  File.write(ENV.fetch("TEST_LOG"), "#{["start", hash, *details].join(" ")}\n", mode: "a")
  raise body[5..] if body.start_with?("fail ")

  exit if body.start_with?("exit")
  if body.start_with?("stop ")
    sleep 0.02 until job.lost?
    File.write(ENV.fetch("TEST_LOG"), "signaled #{hash}\n", mode: "a")
    raise "stopped" if body == "stop raise"

    sleep if body == "stop ignore"
  end
  if body.start_with?("signal ")
    File.write(ENV.fetch("TEST_LOG"), "#{body} #{Process.pid}\n", mode: "a")
    Process.kill(Integer(body[7..]), Process.pid)
  end
  while body.start_with?("wait ") && !File.exist?(body[5..])
    started = Process.clock_gettime(Process::CLOCK_MONOTONIC)
    sleep 0.05
    raise "interrupted sleep" if Process.clock_gettime(Process::CLOCK_MONOTONIC) - started < 0.049
  end
  File.write(ENV.fetch("TEST_LOG"), "end #{hash}\n", mode: "a")
end
