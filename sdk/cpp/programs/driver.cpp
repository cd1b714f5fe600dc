// Runs a script of the game driver protocol, which sdk/conformance/README.md describes.
#include <galoo/game_client.h>
#include <json/json.h>

#include <atomic>
#include <chrono>
#include <cstdlib>
#include <fstream>
#include <iostream>
#include <limits>
#include <mutex>
#include <sstream>
#include <stdexcept>
#include <thread>

namespace {

std::string variable(const char* name) {
    // NOLINTNEXTLINE(concurrency-mt-unsafe): nothing changes the environment.
    const char* value = std::getenv(name);
    if (value == nullptr) throw std::runtime_error(std::string(name) + " is not set");
    return value;
}

galoo::Properties to_properties(const Json::Value& object) {
    galoo::Properties properties;
    for (const std::string& name : object.getMemberNames()) {
        const Json::Value& value = object[name];
        switch (value.type()) {
            case Json::booleanValue: properties.add(name, value.asBool()); break;
            case Json::intValue: properties.add(name, value.asInt64()); break;
            case Json::uintValue: properties.add(name, value.asUInt64()); break;
            case Json::realValue: properties.add(name, value.asDouble()); break;
            default: properties.add(name, value.asString());
        }
    }
    return properties;
}

class Driver {
public:
    /// Returns the exit status, or never.
    int run() {
        std::ifstream script(variable("GALOO_SCRIPT"));
        for (std::string line; std::getline(script, line);) {
            Json::Value command;
            std::istringstream(line) >> command;
            const std::string operation = command["op"].asString();
            Json::Value result;
            if (operation == "open") {
                if (!open(command)) return EXIT_FAILURE;
            } else if (operation == "record") {
                result["accepted"] = record(command);
            } else {
                call(operation, command);
            }

            result["done"] = operation;
            result["anonymous_id"] = client_->anonymous_id();
            result["player_id"] = client_->player_id();
            result["is_opted_out"] = client_->is_opted_out();
            write(result);
            if (operation == "close") return EXIT_SUCCESS;
        }
        while (true) std::this_thread::sleep_for(std::chrono::hours(1));
    }

private:
    bool open(const Json::Value& command) {
        galoo::GameOptions options;
        options.url = command["url"].asString();
        options.game = command["game"].asString();
        options.directory = command["directory"].asString();
        options.build = command["build"].asString();
        options.ingest_key = command["ingest_key"].asString();
        options.player_id = command["player_id"].asString();
        options.ca_file = command["ca_file"].asString();
        options.send_interval_ms = command["send_interval_ms"].asInt64();
        options.queue_bytes_max = command.get("queue_bytes_max", options.queue_bytes_max).asInt64();
        options.on_error = [this](const galoo::Error& failure) { write_error(failure); };

        skew_ms_ = command["skew_ms"].asInt64();
        options.clock = [this] {
            const auto now = std::chrono::system_clock::now().time_since_epoch();
            return std::chrono::duration_cast<std::chrono::milliseconds>(now).count() + skew_ms_;
        };

        if (command.isMember("tokens")) {
            options.on_token_needed = [this, tokens = command["tokens"], next = 0U](
                                          galoo::GameClient& client, const std::string& player_id,
                                          const std::string& anonymous_id) mutable {
                Json::Value line;
                line["token_needed"] = player_id;
                line["anonymous_id"] = anonymous_id;
                write(line);
                if (next < tokens.size()) client.set_token(player_id, tokens[next++].asString());
            };
        }

        galoo::Error error;
        client_ = galoo::GameClient::open(options, error);
        if (!client_) write_error(error);
        return client_ != nullptr;
    }

    int record(const Json::Value& command) {
        int accepted = 0;
        for (int index = 0; index < command.get("count", 1).asInt(); ++index) {
            galoo::Properties properties = to_properties(command["properties"]);
            if (command.isMember("count")) properties.add("i", index);
            if (command.isMember("nan"))
                properties.add(command["nan"].asString(), std::numeric_limits<double>::quiet_NaN());
            if (client_->record(command["type"].asString(), properties)) ++accepted;
        }
        return accepted;
    }

    void call(const std::string& operation, const Json::Value& command) {
        if (operation == "login") {
            client_->login(command["player_id"].asString(), command["token"].asString());
        } else if (operation == "logout") {
            client_->logout();
        } else if (operation == "flush") {
            client_->flush();
        } else if (operation == "pause") {
            client_->pause();
        } else if (operation == "resume") {
            client_->resume();
        } else if (operation == "opt_out") {
            client_->opt_out();
        } else if (operation == "opt_in") {
            client_->opt_in();
        } else if (operation == "close") {
            client_->close();
        } else if (operation == "clock") {
            skew_ms_ = command["skew_ms"].asInt64();
        } else if (operation == "sleep") {
            std::this_thread::sleep_for(std::chrono::milliseconds(command["ms"].asInt64()));
        } else if (operation == "drain") {
            while (client_->pending() > 0) std::this_thread::sleep_for(std::chrono::milliseconds(20));
        } else {
            throw std::runtime_error("unknown operation " + operation);
        }
    }

    void write_error(const galoo::Error& error) {
        Json::Value line;
        line["error"] = galoo::to_string(error.code);
        line["message"] = error.message;
        line["events"] = static_cast<Json::UInt64>(error.events);
        write(line);
    }

    void write(const Json::Value& line) {
        Json::StreamWriterBuilder format;
        format["indentation"] = "";
        const std::scoped_lock lock(output_mutex_);
        output_ << Json::writeString(format, line) + '\n' << std::flush;
    }

    std::mutex output_mutex_;
    std::ofstream output_{variable("GALOO_OUTPUT"), std::ios::app};
    std::atomic<std::int64_t> skew_ms_{0};
    /// It is last, so that its callbacks end before the other members do.
    std::unique_ptr<galoo::GameClient> client_;
};

}  // namespace

int main() {
    try {
        return Driver().run();
    } catch (const std::exception& exception) {
        std::cerr << exception.what() << '\n';
        return EXIT_FAILURE;
    }
}
