# frozen_string_literal: true

# Sidekiq on REDIS_URL: a producer, which starts a `sidekiq` process that loads this same file.
# Prints the events of applications/journal.rs, and exits when standard input closes.

require 'io/wait'
require 'sidekiq'

# Jobs that are acknowledged and not yet collected, at every moment of the run.
WINDOW = 20
PAUSE_SECONDS = 0.01
# Long enough to keep all worker threads busy, so that jobs wait in the queue.
JOB_SECONDS = 0.2
TIMEOUT_SECONDS = 50

Sidekiq.logger = Sidekiq::Logger.new($stderr, level: :warn)
# Debian pairs Sidekiq with a newer redis-rb, which warns about the calls that Sidekiq makes.
Redis.silence_deprecations = true

def record(event, number)
  nanos = Process.clock_gettime(Process::CLOCK_MONOTONIC, :nanosecond)
  # A single write keeps the lines of several processes apart.
  $stdout.syswrite("#{event} #{number} #{nanos}\n")
end

# Sidekiq stores no results, so each job pushes its own to a list.
class Job
  include Sidekiq::Worker

  def perform(number)
    sleep JOB_SECONDS
    record('executed', number)
    Sidekiq.redis { |redis| redis.rpush("sidekiq-result:#{number}", 'done') }
  end
end

def submit(number)
  Job.perform_async(number)
  record('acknowledged', number)
  number
end

def collect(number)
  key = "sidekiq-result:#{number}"
  result = Sidekiq.redis { |redis| redis.blpop(key, timeout: TIMEOUT_SECONDS) }
  abort "job #{number} did not finish" unless result
  record('completed', number)
end

def produce
  pending = []
  (0..).each do |number|
    break if $stdin.wait_readable(PAUSE_SECONDS)

    pending << submit(number)
    collect(pending.shift) if pending.size > WINDOW
  end
  pending.each { |number| collect(number) }
end

unless Sidekiq.server?
  worker = spawn('sidekiq', '--require', File.expand_path(__FILE__), in: File::NULL)
  begin
    produce
  ensure
    Process.kill('TERM', worker)
    Process.wait(worker)
  end
end
