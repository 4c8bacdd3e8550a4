# Prints the ids that 4 threads take through Active Record's pool. Every second id is taken in a
# transaction.
#
# Usage: frameworks.rb postgresql|mysql2 PORT

require "active_record"

adapter, port = ARGV
ActiveRecord::Base.establish_connection("#{adapter}://app@127.0.0.1:#{port}/ids")

take = lambda do |connection|
  if adapter == "postgresql"
    connection.select_value("SELECT nextval('orders')")
  else
    connection.insert("REPLACE INTO orders (stub) VALUES ('a')")
  end
end

threads = Array.new(4) do
  Thread.new do
    Array.new(25) do
      # The pool checks a connection each time it lends it.
      ActiveRecord::Base.connection_pool.with_connection do |connection|
        [take.call(connection), connection.transaction { take.call(connection) }]
      end
    end
  end
end
# `p` quotes an id that arrives as a string, so that the test rejects it.
threads.flat_map(&:value).flatten.each { |id| p id }
