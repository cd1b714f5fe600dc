# Programs that use only the public interface. `game-driver` builds them as a fresh project.
cmake_minimum_required(VERSION 4.4)
project(galoo_programs LANGUAGES CXX)

if(NOT TARGET galoo::galoo)
  find_package(galoo REQUIRED)
endif()
# The CMake package of Debian's JsonCpp declares a version of CMake that CMake 4 refuses.
find_package(PkgConfig REQUIRED)
pkg_check_modules(jsoncpp REQUIRED IMPORTED_TARGET jsoncpp)

# These are compiled like an Unreal game.
foreach(program sample benchmark)
  add_executable(${program} ${program}.cpp)
  target_compile_options(${program} PRIVATE -fno-exceptions -fno-rtti)
  target_link_libraries(${program} PRIVATE galoo::galoo)
endforeach()

# These have exceptions and RTTI, which shows that the library fits such a program too.
foreach(program driver issuer_driver)
  add_executable(${program} ${program}.cpp)
  target_link_libraries(${program} PRIVATE galoo::galoo PkgConfig::jsoncpp)
endforeach()
